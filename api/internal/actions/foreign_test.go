package actions

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/internal/arguments"
)

// refusesName reports whether the Curve form refuses a request for the action because of one parameter.
func refusesName(a Action, parameter string) bool {
	_, err := ParseCurve(arguments.ParseCurve("Version=1.5&Action="+a.Name+"&"+parameter), time.Now())
	return err != nil && (strings.Contains(err.Error(), "unknown parameter") || strings.Contains(err.Error(), "case-sensitive"))
}

func TestChangesDropNoGuard(t *testing.T) {
	t.Parallel()
	for _, a := range All() {
		for _, foreign := range []string{"Timestamp=1", "_=2", "Trace", "%zz=1", "=1", "Signature.1=x"} {
			if refused := refusesName(a, foreign); refused != a.IsStrict() {
				t.Errorf("%s with %s: refused is %v", a.Name, foreign, refused)
			}
		}

		for _, word := range ownWords {
			if _, takes := a.Shapes[word]; takes {
				continue
			}
			for _, spelling := range []string{word + "=1", strings.ToUpper(word) + "=", word[:1] + "-" + word[1:], strings.ToLower(word[:1] + "_" + word[1:])} {
				if refused := refusesName(a, spelling); refused == a.Query {
					t.Errorf("%s with %s: refused is %v", a.Name, spelling, refused)
				}
			}
		}
	}
}

func TestChangesTakeTheirOwnNames(t *testing.T) {
	t.Parallel()
	for _, a := range All() {
		for _, p := range a.Parameters {
			name := p.Spelling
			if p.Shape == arguments.Numbered {
				name += ".1"
			}
			if refusesName(a, name+"=1&User=ann&&") {
				t.Errorf("%s refuses its parameter %s", a.Name, name)
			}
		}
	}

	clone, _ := Lookup("Clone")
	if !refusesName(clone, "Pool_Set=fast") || !refusesName(clone, "Read-only=true") {
		t.Error("Clone ignores another spelling of its own parameter")
	}
}

func TestReferenceListsOurWords(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile("../../../docs/api/README.md")
	if err != nil {
		t.Fatal(err)
	}

	text := strings.Join(strings.Fields(string(page)), " ")
	for _, names := range [][]string{ownWords, curveChanges} {
		if list := "`" + strings.Join(names, "`, `") + "`"; !strings.Contains(text, list) {
			t.Errorf("the reference lacks the list %s", list)
		}
	}
}
