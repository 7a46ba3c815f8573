package login

import "testing"

func TestEndpoint(t *testing.T) {
	const refused = ""
	for text, want := range map[string]string{
		"m1:5555":                    "m1:5555",
		"http://m1:5555/":            "m1:5555",
		"https://m1:5555":            "https://m1:5555",
		"https://disks.example.com/": "https://disks.example.com:443",
		"https://[::1]":              "https://[::1]:443",
		"https://[::1]:5555":         "https://[::1]:5555",
		"m1":                         refused,
		"http://m1":                  refused,
		"https://":                   refused,
		"https://m1:":                refused,
		"https://m1:x":               refused,
		"https://m1/api":             refused,
		"https://ann@m1":             refused,
		"https://m1 m2":              refused,
	} {
		var e Endpoint
		got := refused
		if e.UnmarshalText([]byte(text)) == nil {
			got = e.String()
		}
		if got != want {
			t.Errorf("%q became %q, want %q", text, got, want)
		}
	}
}
