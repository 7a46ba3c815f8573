package envfile

import (
	"slices"
	"testing"
)

func TestParse(t *testing.T) {
	for text, want := range map[string][]string{
		"A=x y":                     {"x", "y"},
		"  A = x  \r\n":             {"x"},
		"A=\"x y\"\n":               {"x", "y"},
		"A='x\ny'\nB=z":             {"x", "y"},
		"A=x \\\n  y\n":             {"x", "y"},
		"A=\"x\\\ny\" 'z'":          {"xyz"},
		`A=--zone="a b" c`:          {"--zone=a b", "c"},
		`A="--zone=\"a b\" \$c"`:    {"--zone=a b", "$c"},
		"# A=x\n; it's\nA=y # kept": {"y", "#", "kept"},
		"A=\nB=x":                   nil,
		"A=é\\":                     {"é"},
	} {
		f := Parse("f", text)
		if got := f.Variables["A"].Words(); !slices.Equal(got, want) || f.Warnings != nil {
			t.Errorf("%q yields %q and %q, want %q", text, got, f.Warnings, want)
		}
	}
}

func TestWarningsQuoteNoValue(t *testing.T) {
	f := Parse("f", "A=se\\\ncret\nsecret\nexport B=secret\nA=last\nC='secret\nA=swallowed")
	want := []string{
		"f, line 3: the line is ignored, because it is not NAME=VALUE",
		"f, line 4: the line is ignored, because it is not NAME=VALUE",
		"f, line 5: A is set again, so line 1 has no effect",
		"f, line 6: a quote is not closed, so the value takes the rest of the file",
	}
	if !slices.Equal(f.Warnings, want) || f.Variables["A"].Value != "last" {
		t.Errorf("got %+v", f)
	}
}
