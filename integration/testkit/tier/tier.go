// Package tier lets a test declare when it runs. Each tier includes the tiers before it.
//
//   - The quick tier is the default, and needs no declaration. Its tests take about a second of CPU time, pass on a
//     busy machine, and need neither root nor a program other than Go. "make test" and "go test ./..." run it.
//   - The full tier may depend on real time, root, programs and large counts. "make test-all" runs it.
//   - The long tier may take minutes. "make test-long" and "make chaos" run it.
//
// The environment variable LOCALSNAP_TIER selects a tier. Without that variable, the flags -run and -bench select the
// long tier, so that a test never skips when a developer names it.
package tier

import (
	"flag"
	"fmt"
	"os"
	"testing"
)

// Variable is the environment variable that selects a tier.
const Variable = "LOCALSNAP_TIER"

type level int

const (
	quick level = iota
	full
	long
)

// Full skips the test in the quick tier.
func Full(t testing.TB) {
	t.Helper()
	if selected() < full {
		t.Skip("belongs to the full tier: run make test-all, or name the test with -run")
	}
}

// Long skips the test in the quick and the full tier.
func Long(t testing.TB) {
	t.Helper()
	if selected() < long {
		t.Skip("belongs to the long tier: run make test-long, or name the test with -run")
	}
}

// Quick reports whether only the quick tier runs.
func Quick() bool { return selected() == quick }

// Short reports whether a test should use few seeds and little data. It should in the quick tier. It also should
// with the flag -short, which keeps runs under the race detector affordable.
func Short() bool { return Quick() || testing.Short() }

func selected() level {
	selected, err := parse(os.Getenv(Variable), pattern("run")+pattern("bench"))
	if err != nil {
		panic(err) // after a typing error, a run must not pass with fewer tests
	}
	return selected
}

func pattern(testFlag string) string { return flag.Lookup("test." + testFlag).Value.String() }

// parse returns the tier for the values of the environment variable and of the flags that name tests.
func parse(name, runPattern string) (level, error) {
	switch name {
	case "":
		if runPattern != "" {
			return long, nil
		}
		return quick, nil
	case "quick":
		return quick, nil
	case "full":
		return full, nil
	case "long":
		return long, nil
	}
	return quick, fmt.Errorf("$%s is %q: set it to quick, full or long", Variable, name)
}
