package fsm

import "testing"

func TestNewNames(t *testing.T) {
	t.Parallel()
	for name, ok := range map[string]bool{
		"a": true, "a b": true, "数据": true, "é": true, "e\u0301": true, "🐕": true, `a\b'c`: true,
		"": false, "..": false, "a/b\n": false, "\xff": false,
		"a ": false, " a": false, "a\u00a0": false, "a\u00a0b": false,
		"a\u202eb": false, "a\u2066": false, "a\u200b": false, "\ufeffa": false, "a\u00ad": false, "a\ufe0f": false, "a\u3164": false,
	} {
		for _, check := range []func(string) error{CheckNewUser, CheckNewSnapshot, CheckNewName, func(name string) error { return CheckNewPath("/d/" + name) }} {
			if err := check(name); (err == nil) != ok {
				t.Errorf("%+q: %v", name, err)
			}
		}
	}
	for path, ok := range map[string]bool{
		"/": true, "/a": true, "/a@b/c": true, "/a \u202e/c": true, "/a/c ": false, "a": false,
	} {
		if err := CheckNewPath(path); (err == nil) != ok {
			t.Errorf("%+q: %v", path, err)
		}
	}
}
