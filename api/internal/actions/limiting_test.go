package actions

import (
	"maps"
	"slices"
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
		"ListFile&Dir=/d&readonly=1&DryRun=":                   "", // it has no such parameters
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

// Each combination of an action's parameters is refused, or has an effect, or loses only an ignorable parameter.
func TestNoFormDropsAParameter(t *testing.T) {
	t.Parallel()
	const maxGiven = 4 // parameters in a request beside the required ones

	requests, accepted := 0, 0
	for _, a := range All() {
		dropped := make(map[string]bool)
		var walk func(given []Parameter, from int)
		walk = func(given []Parameter, from int) {
			requests++
			if p := parseSample(a, given); p.err == nil {
				accepted++
				for _, parameter := range given {
					if name := parameter.Name(); p.has(name) && !p.read[name] {
						dropped[name] = true
					}
				}
			}
			for i := from; i < len(a.Parameters) && len(given) < maxGiven; i++ {
				walk(append(given, a.Parameters[i]), i+1)
			}
		}
		walk(nil, 0)

		got, want := slices.Sorted(maps.Keys(dropped)), slices.Sorted(slices.Values(ignorable[a.Name]))
		if !slices.Equal(got, want) {
			t.Errorf("%s ignores %v, want %v", a.Name, got, want)
		}
	}
	t.Logf("%d actions, %d requests, %d accepted", len(All()), requests, accepted)
}

// parseSample parses a request with sample values for the given parameters, and for those that they require.
func parseSample(a Action, given []Parameter) *params {
	query := "Action=" + a.Name
	add := func(name string) {
		value := "1"
		if name == "UUID" || name == "Source" {
			value = "26ffe85b-55e8-46c4-8823-0104fcf9b362"
		}
		query += "&" + name + "=" + value
	}

	for _, parameter := range given {
		if parameter.Shape == arguments.Numbered {
			add(parameter.Spelling + ".1")
		} else {
			add(parameter.Spelling)
		}
	}
	for _, name := range a.Missing(arguments.ParseCurve(query)) {
		add(name)
	}

	p := parse(query)
	_, _ = newRequest(a, p) // p has the error
	return p
}
