package allowlist

import (
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup"
)

func readText(t *testing.T, text string, mode os.FileMode) (*List, error) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "repositories.conf")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Chmod(path, mode); err != nil {
		t.Fatal(err)
	}
	return Read(path)
}

func TestAllowListRejectsMistakes(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"KEY=secret":                  "line 1",
		"[/a]\n[/a/]":                 "listed twice",
		"[/a]\nMINKEEP=7d":            "unknown variable",
		"[/a]\nMIN_KEEP=10":           "unit of time",
		"[/a]\nMIN_EXPIRE_DELETED=1h": "from 1d",
		"[/a]\r\rKEY=“secret”":        "line 3: the value's quote",
		"[/a]\r\nKEY=\"secret":        "line 2: the value's quote",
		"[/a]\nKEY=secret\u200b":      "U+200B",
		"[/caf\xe9]":                  "not UTF-8",
		"[mnt/backup]":                "absolute path",
		"[/a]\nAWS_REGION: a=secret":  "unknown variable",
		"[/a]\nsecret":                "line 2",
	} {
		if _, err := readText(t, text, 0o600); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "secret") {
			t.Errorf("%q: %v, want %q", text, err, want)
		}
	}
	if _, err := readText(t, "[/a]", 0o660); err == nil {
		t.Error("a list that a group can change was accepted")
	}
}

// Each way to save or type the file gives the entries of the clean one.
func TestAllowListAsPeopleTypeIt(t *testing.T) {
	t.Parallel()
	const clean = "# header\n[s3://b/x]\nMIN_KEEP=7d,12mo\nADOPT=a,b\nAWS_SECRET_ACCESS_KEY=a#b;c\n"
	want, err := readText(t, clean, 0o600)
	if err != nil || len(want.Repositories) != 1 || want.Repositories[0].Settings["AWS_SECRET_ACCESS_KEY"] != "a#b;c" {
		t.Fatalf("%+v, %v", want, err)
	}

	for name, text := range map[string]string{
		"CR":       strings.ReplaceAll(clean, "\n", "\r"),
		"CRLF":     strings.ReplaceAll(clean, "\n", "\r\n"),
		"BOM":      "\ufeff" + clean,
		"UTF-16":   "\xff\xfe" + strings.Join(strings.Split(clean, ""), "\x00") + "\x00",
		"comments": "; caf\xe9\n" + strings.ReplaceAll(clean, "\n", " # it's [1]\n"),
		"spaces":   strings.NewReplacer("=", " =\u00a0", ",", ", ", "[", "\t[ ", "]", " ]").Replace(clean),
		"shell":    strings.NewReplacer("AWS", "export AWS", "a#b;c", `"a#b;c" ; note`).Replace(clean),
		"months":   strings.Replace(clean, "12mo", "12m", 1),
	} {
		if got, err := readText(t, text, 0o600); err != nil || !reflect.DeepEqual(got.Repositories, want.Repositories) {
			t.Errorf("%s: %+v, %v", name, got, err)
		}
	}
}

func TestWrittenSecretsReadBack(t *testing.T) {
	t.Parallel()
	for _, secret := range []string{"a #b", " a ", `"a"`, `"a`, `a" ;b`, "“a", "#a"} {
		list, err := readText(t, "[/a]", 0o600)
		if err == nil {
			list.Repositories[0].Settings["AWS_SECRET_ACCESS_KEY"] = secret
			err = list.Write()
		}
		if err == nil {
			list, err = Read(list.Path)
		}
		if err != nil || list.Repositories[0].Settings["AWS_SECRET_ACCESS_KEY"] != secret {
			t.Errorf("%q: %+v, %v", secret, list, err)
		}
	}
}

func TestMistypedKeyNamesItsLine(t *testing.T) {
	t.Parallel()
	list, err := readText(t, "[/a]\n\nKEY=AGE-SECRET-KEY-1", 0o600)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := list.Repositories[0].Key(); err == nil || !strings.Contains(err.Error(), "line 3") {
		t.Error(err)
	}
}

// Whatever a job's settings are, and however often it runs, the minimum of the allow-list applies.
func TestNoJobGoesBelowTheMinimum(t *testing.T) {
	t.Parallel()
	list, err := readText(t, "[s3://b/x/]\nMIN_KEEP=3d,2mo\nMIN_EXPIRE_DELETED=30d\n[/unlimited]", 0o600)
	if err == nil {
		err = list.Write()
	}
	if err == nil {
		list, err = Read(list.Path)
	}
	if err != nil {
		t.Fatal(err)
	}
	plan := client.BackupPlan{Keep: "1", ExpireDeleted: 1}
	a, _ := list.Find("s3://b/x")
	o, err := a.PruneOptions(plan, backup.Job{})
	if err != nil || *o.ExpireDeleted != 30*day {
		t.Fatalf("options %+v, %v", o, err)
	}
	noon := time.Date(2026, 6, 20, 12, 0, 0, 0, time.UTC)
	var times []time.Time
	for i := range 1000 {
		times = append(times, noon.Add(-time.Duration(i)*time.Second))
	}
	times = append(times, noon.Add(-day), noon.Add(-2*day), noon.Add(-30*day))
	if !o.Job.GuardDays {
		t.Error("a second run can displace the backup of its day")
	}
	for _, kept := range [][]bool{o.Keep(times), o.Job.Minimum(times)} {
		if !kept[1000] || !kept[1001] || !kept[1002] || kept[1] {
			t.Errorf("after a flood of runs, the earlier days' backups are kept as %v", kept[1000:])
		}
	}
	a, _ = list.Find("/unlimited")
	if o, err := a.PruneOptions(plan, backup.Job{}); err != nil || o.Keep != nil || o.ExpireDeleted != nil {
		t.Errorf("without a minimum, the job prunes with %+v, %v", o, err)
	}
}

func TestSecretsStayOnTheMachine(t *testing.T) {
	t.Parallel()
	const key, password = "AGE-SECRET-KEY-1QQQQQQQQQQ", "correct/horse"
	path := filepath.Join(t.TempDir(), "repositories.conf")
	text := "[/r]\nAWS_SECRET_ACCESS_KEY=old\nAWS_SECRET_ACCESS_KEY=" + password + "\nLOCALSNAP_BACKUP_KEY=unknown-secret\n"
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	l, err := Read(path)
	if err != nil || len(l.Warnings) != 1 || len(l.Exposed()) != 0 {
		t.Fatalf("%+v, %v", l, err)
	}
	a, _ := l.Find("/r")
	if got := a.Report(key+"\nhttps://ann:pass@host "+password, 43); got != "[removed]; https://[removed]@host [removed]" {
		t.Errorf("the report is %q", got)
	}
	if _, err := a.Key(); err == nil || strings.Contains(err.Error(), "unknown-secret") {
		t.Errorf("a secret in place of a path: %v", err)
	}
	if err := os.Chmod(path, 0o644); err != nil {
		t.Fatal(err)
	}
	if l, err = Read(path); err != nil || len(l.Exposed()) != 1 {
		t.Errorf("a file that others can read: %+v, %v", l, err)
	}
}
