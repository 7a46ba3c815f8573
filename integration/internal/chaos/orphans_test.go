package main

import (
	"os"
	"os/exec"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/integration/testkit/testneed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// top is the top of the repository.
const top = "../../.."

// A test that needs a flag or a tier skips without it, and go test still succeeds. So does a test that no -run pattern
// matches. TestEachTestHasATarget therefore compares the tests' source with the commands of all targets.
func TestEachTestHasATarget(t *testing.T) {
	testneed.Programs(t, "make")
	t.Parallel()
	commands := slices.Concat(makeCommands(t, testTargets(t)...), chaosCommands(t), guestCommands(t))
	fullTier := makeCommands(t, "test-full")

	tests := readTests(t, top)
	if len(tests) < 1000 {
		t.Fatalf("found only %d tests", len(tests))
	}
	for _, test := range tests {
		if !slices.ContainsFunc(commands, test.runsWith) {
			t.Errorf("no target runs all of %s in %s: add it, with its flags, to the Makefile or to targets.go", test.name, test.pkg)
		}

		needsOnlyFullTier := test.runsWith(parseCommand("LOCALSNAP_TIER=full go test -short -race ./..."))
		if needsOnlyFullTier && !slices.ContainsFunc(fullTier, test.runsWith) {
			t.Errorf("make test-full omits %s in %s: add the package to one of the Makefile's groups", test.name, test.pkg)
		}
	}
}

func TestOrphansAreFound(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	const source = `package p
		var long, size = flag.Bool("long", false, ""), flag.Int("size", 0, "")
		func needLong(t *testing.T) { if !*long { t.Skip() } }
		func TestPlain(t *testing.T) { if os.Getuid() != 0 { t.Skip() } }
		func TestLong(t *testing.T) { needLong(t) }
		func TestSize(t *testing.T) { if *size == 0 || os.Getuid() != 0 { t.Skipf("") } }
		func TestCases(t *testing.T) { t.Run("", func(t *testing.T) { if testing.Short() && i > 0 { t.Skip() } }) }
		func TestAllocations(t *testing.T) { if race.Enabled { t.Skip() } }
		func TestMutants(t *testing.T) { mutants.Hunt{}.Catch(t, nil) }
		func TestFull(t *testing.T) { tier.Full(t) }
		func TestRoot(t *testing.T) { testneed.Root(t) }
		func TestBulk(t *testing.T) { if tier.Short() { t.Skip() } }
		func TestMinutes(t *testing.T) { tier.Long(t) }`
	must(t, os.Mkdir(dir+"/p", 0o700))
	must(t, os.WriteFile(dir+"/p/p_test.go", []byte(source), 0o600))
	tests := readTests(t, dir)

	for line, want := range map[string]string{
		"go test ./p":                          "TestPlain TestCases TestAllocations",
		"go test ./p -short -race":             "TestPlain",
		"go test ./other":                      "",
		"go test -c ./p":                       "",
		"go test ./p -long -run 'Long|Size'":   "TestLong",
		"go test ./p -size 1 -skip 'Cases|Al'": "TestPlain TestSize",
		"go test ./p -mutants -run Mutants":    "TestMutants",
		"go test ./p -run TestCases/first":     "",

		"LOCALSNAP_TIER=full go test ./...":            "TestPlain TestCases TestAllocations TestFull TestRoot TestBulk",
		"LOCALSNAP_TIER=long go test ./p -short -race": "TestPlain TestFull TestRoot TestMinutes",
		"LOCALSNAP_TIER=full go test ./p -run Minutes": "",
		"go test ./p -run Minutes":                     "TestMinutes",
	} {
		var got []string
		for _, test := range tests {
			if test.runsWith(parseCommand(line)) {
				got = append(got, test.name)
			}
		}
		if strings.Join(got, " ") != want {
			t.Errorf("%s runs %q, want %q", line, got, want)
		}
	}
}

// A command is the list of words of one go test, including the variables before it.
type command []string

var shellWord = regexp.MustCompile(`'[^']*'|\S+`)

func parseCommand(line string) (c command) {
	for _, word := range shellWord.FindAllString(line, -1) {
		c = append(c, strings.Trim(word, "'"))
	}
	return c
}

func (c command) has(flag string) bool { return slices.Contains(c, "-"+flag) }

// pattern returns the value of a flag, or "" if c lacks the flag.
func (c command) pattern(flag string) string {
	if i := slices.Index(c, "-"+flag); i >= 0 {
		return c[i+1]
	}
	return ""
}

// tier returns the name of the tier that c runs, by the rules of package tier.
func (c command) tier() string {
	for _, word := range c {
		if name, found := strings.CutPrefix(word, tier.Variable+"="); found {
			return name
		}
	}
	if c.has("run") {
		return "long"
	}
	return "quick"
}

// selects reports whether c starts a test with all its subtests.
func (c command) selects(pkg, test string) bool {
	run, skip := c.pattern("run"), c.pattern("skip")
	filtersSubtests := strings.Contains(run+skip, "/")
	hasPackage := slices.Contains(c, "./"+pkg) || slices.Contains(c, "./...")
	if !hasPackage || c.has("c") || filtersSubtests {
		return false
	}

	skipped := skip != "" && regexp.MustCompile(skip).MatchString(test)
	return !skipped && regexp.MustCompile(run).MatchString(test)
}

func runMake(t *testing.T, args ...string) string {
	cmd := exec.CommandContext(t.Context(), "make", args...)
	cmd.Dir = top
	cmd.Env = append(os.Environ(), "MAKEFLAGS=", "TESTFLAGS=", "GO=go") // a make that has started this test passes them on
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %v\n%s", cmd, err, out)
	}
	return string(out)
}

// testTargets returns the targets that make help lists, and that run tests.
func testTargets(t *testing.T) []string {
	targets := []string{"picture"}
	for _, target := range regexp.MustCompile(`(?m)^  make (test\S*)`).FindAllStringSubmatch(runMake(t, "help"), -1) {
		if target[1] != "test-changed" { // its tests depend on the changes, and it would run them despite --dry-run
			targets = append(targets, target[1])
		}
	}
	return targets
}

func makeCommands(t *testing.T, targets ...string) (commands []command) {
	for line := range strings.Lines(runMake(t, append([]string{"--dry-run"}, targets...)...)) {
		if strings.Contains(line, "go test ") {
			commands = append(commands, parseCommand(line))
		}
	}
	return commands
}

func chaosCommands(t *testing.T) (commands []command) {
	for _, target := range targets(releases(t)) {
		for _, s := range target.steps(1, target.share) {
			commands = append(commands, slices.Concat(s.env, s.args))
		}
	}
	return commands
}

// guestCommands returns the command with which a virtual machine of make test-kernel tests encrypted disks.
func guestCommands(t *testing.T) (commands []command) {
	script, err := os.ReadFile(path.Join(top, "integration/kernel/encryption"))
	must(t, err)

	for line := range strings.Lines(string(script)) {
		if flags, found := strings.CutPrefix(line, "mounts.test "); found {
			commands = append(commands, parseCommand("./cmd/internal/disk/mounts "+strings.ReplaceAll(flags, "-test.", "-")))
		}
	}
	return commands
}
