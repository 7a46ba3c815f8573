package arguments

import (
	"errors"
	"maps"
	"net/url"
	"strings"
	"testing"
)

func TestParseCurve(t *testing.T) {
	t.Parallel()
	for query, want := range map[string]Values{
		"File=/a+b":              {"File": {Text: "/a+b"}},
		"File=%2Fa+b":            {"File": {Text: "/a b"}},
		"PoolSet=fast&%zz=1":     {"Poolset": {Text: "fast"}, "%zz": {Text: "1"}},
		"A=1&A=1&B=&B=2":         {"A": {Text: "1"}, "B": {Text: "2"}},
		"A=1&A=2&A=2":            {"A": {Text: "2", Repeated: true}},
		"A=100%&B=100%&B=100%25": {"A": {Text: "100%", Err: url.EscapeError("%")}, "B": {Text: "100%", Repeated: true}},
	} {
		if got := ParseCurve(query); !maps.Equal(got, want) {
			t.Errorf("%s: got %+v, want %+v", query, got, want)
		}
	}
}

// The actions must get the same values from both forms.
func TestSetHasTheValuesOfItsQuery(t *testing.T) {
	t.Parallel()
	s := New(map[string]Shape{"File": Scalar, "Readonly": Scalar, "Name": Scalar, "With": Numbered, "Roles": Commas, "Exposed": Lines, "Record": Document})
	err := errors.Join(
		s.AddForm("File=%2Fa+b%2B%2541&ReadOnly=1&Name=&With=ann&With=bob"),
		s.AddJSON([]byte(`{"Roles": ["a", "b"], "Exposed": ["/x", "/y"], "Record": {"a": "&"}}`)),
	)
	if err != nil {
		t.Fatal(err)
	}

	want := Values{
		"File": {Text: "/a b+%41"}, "Readonly": {Text: "1"}, "Name": {}, "With.1": {Text: "ann"}, "With.2": {Text: "bob"},
		"Roles": {Text: "a,b"}, "Exposed": {Text: "/x\n/y"}, "Record": {Text: `{"a":"&"}`},
	}
	if got := s.Values(); !maps.Equal(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
	if got := ParseCurve(strings.TrimPrefix(s.Query(), "&")); !maps.Equal(got, want) {
		t.Errorf("%s has %+v, want %+v", s.Query(), got, want)
	}
}
