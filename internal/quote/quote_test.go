package quote

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// A shell reads each quoted name as one argument with the original bytes.
func TestArgumentInShell(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	names := []string{"", "/数据", "/a\u200bb", "/\U000e0001", "\u0085", " /a", "it's \"so\"\\n\t1"}
	for c := byte(1); c < 0x80; c++ {
		names = append(names, string(c), "/a"+string(c)+"b")
	}
	script := `printf '%s\0'`
	for _, name := range names {
		quoted := Argument(name)
		if strings.ContainsFunc(quoted, func(r rune) bool { return !Visible(r) }) {
			t.Errorf("Argument(%q) = %q, which has invisible characters", name, quoted)
		}
		script += " " + quoted
	}
	shell := exec.Command("bash", "-c", script)
	shell.Dir, shell.Env = t.TempDir(), []string{"LC_ALL=C.UTF-8"}
	got, err := shell.Output()
	if want := strings.Join(names, "\x00") + "\x00"; err != nil || string(got) != want {
		t.Errorf("the shell read %q, %v; want %q", got, err, want)
	}
}

func TestWordQuotesOnlyWhatItMust(t *testing.T) {
	t.Parallel()
	for name, plain := range map[string]bool{"/a b~": true, "/数据": true, "a\x7f": false, "a\nb": false, "a\xff": false, "a ": false, "a\ufe0f": false} {
		if got := Word(name); (got == name) != plain {
			t.Errorf("Word(%q) = %q", name, got)
		}
	}
}
