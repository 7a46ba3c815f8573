package actions

import (
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/internal/arguments"
)

// A misspelled entry would protect nothing.
func TestLimitingParametersExist(t *testing.T) {
	t.Parallel()
	for action, names := range limiting {
		a, _ := Lookup(action)
		for _, name := range names {
			if _, takes := a.Shapes[name]; !takes {
				t.Errorf("%s has no parameter %s", action, name)
			}
		}
	}
}

func TestLostParametersAreRefused(t *testing.T) {
	t.Parallel()
	const clone, id = "Clone&File=/db&Name=v1&Destination=/c", "26ffe85b-55e8-46c4-8823-0104fcf9b362"
	token := "CreateToken&For=auditor&Admin=true&Hash=" + strings.Repeat("0a", 32)
	for query, want := range map[string]string{
		clone + "&readonly=true":                     "so write Readonly",
		clone + "&POOLSET=fast":                      "so write Poolset",
		clone + "&Readonly=true&user=bob":            "so write User",
		token + "&seconds=3600":                      "so write Seconds",
		"UnshareSnapshot&File=/db&Name=v1&with.1=ci": "so write With",

		clone + "&ReadOnly":                  "Readonly is empty",
		token + "&Readonly=":                 "Readonly is empty",
		token + "&Seconds=":                  "Seconds is empty",
		"DeleteFile&File=/db&ID=3-1&ID=":     "ID is empty",
		"DeleteSnapshot&File=&UUID=" + id:    "File is empty",
		"SetQuota&For=bob&Size=":             "Size is empty",
		"RestartCluster&DryRun=":             "DryRun is empty",
		"RemoveChunkserver&ID=0&Pool=":       "Pool is empty",
		"GetFileSnapshotInfo&File=/db&Name=": "Name is empty",

		"Clone&Source=/db&Destination=/c&Lazy=1&Readonly=1": "Readonly has no effect",
		"Clone&Source=/db&Destination=/c&Lazy=1&Readonly=0": "",

		clone + "&ReadOnly=true&PoolSet=fast&Trace=7&file.x=1": "",
		"CreateFile&File=/db&Size=1&Poolset=&StripeUnit=":      "",
		"CreateDir&File=/d&readonly=1&DryRun=":                 "", // it has no such parameters
		"GetFileSnapshotInfo&File=/db&Name=v1&UUID=&Limit=":    "",
		"GetCloneTasks&File=&UUID=" + id:                       "",
	} {
		_, err := ParseCurve(arguments.ParseCurve("Version=1.5&User=ann&Action="+query), time.Now())
		if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", query, err, want)
		}
	}
}

func TestEmptyJSONLimitsAreRefused(t *testing.T) {
	t.Parallel()
	unshare, _ := Lookup("UnshareSnapshot")
	for _, with := range []string{"[]", "null"} {
		given := arguments.New(unshare.Shapes)
		if err := given.AddJSON([]byte(`{"File": "/db", "Name": "v1", "With": ` + with + "}")); err != nil {
			t.Fatal(err)
		}
		if _, err := ParseREST(unshare, given.Values(), time.Now()); err == nil || !strings.Contains(err.Error(), "With is empty") {
			t.Errorf("%s: got %v, want a refusal", with, err)
		}
	}
}
