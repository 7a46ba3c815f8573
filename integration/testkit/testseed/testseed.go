// Package testseed is the only source of seeds for random tests.
//
// A plain go test always plays the same seeds, so that a newcomer is never the first to try one. make chaos sets
// LOCALSNAP_TEST_SEED, which gives every random test a fresh seed at once. TestAllSeedsComeFromHere rejects a
// test that gets its random numbers in another way.
package testseed

import (
	"flag"
	"fmt"
	"iter"
	"math/rand/v2"
	"os"
	"strconv"
	"testing"

	"pgregory.net/rapid"
)

// Variable is the environment variable that replaces the default seed, which is 1.
const Variable = "LOCALSNAP_TEST_SEED"

var seed uint64 = 1

func init() {
	if text := os.Getenv(Variable); text != "" {
		var err error
		seed, err = strconv.ParseUint(text, 10, 64)
		if err != nil || seed == 0 { // for 0, rapid would draw a seed of its own
			panic(fmt.Sprintf("%s is %q: set it to a positive number", Variable, text))
		}
	}
	// The command line is parsed later, so -rapid.seed still takes precedence.
	if err := flag.Set("rapid.seed", fmt.Sprint(seed)); err != nil {
		panic(err)
	}
}

// Seed returns the seed of this process.
func Seed() uint64 { return seed }

// Flag defines a flag for the seed of one test. Its default is [Seed].
func Flag(name, usage string) *uint64 { return flag.Uint64(name, seed, usage) }

// Rand logs the seed, and returns a generator for one goroutine. Each stream yields different numbers.
func Rand(t testing.TB, stream uint64) *rand.Rand {
	t.Helper()
	t.Logf("repeat with %s=%d", Variable, seed)
	return rand.New(rand.NewPCG(seed, stream))
}

// Range logs the seed, and yields n consecutive seeds that begin with it.
func Range(t testing.TB, n uint64) iter.Seq[uint64] {
	t.Helper()
	t.Logf("repeat with %s=%d", Variable, seed)
	return func(yield func(uint64) bool) {
		for i := range n {
			if !yield(seed + i) {
				return
			}
		}
	}
}

// Check runs a property test with [Seed]. It exists so that each package with such a test imports this one.
func Check(t *testing.T, property func(*rapid.T)) {
	t.Helper()
	rapid.Check(t, property)
}
