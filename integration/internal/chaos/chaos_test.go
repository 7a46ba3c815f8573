package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/integration/testkit/testneed"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

const pass = "echo '--- PASS: TestFake (0.00s)'"

// fake returns a target that runs a shell script in place of TestFake.
func fake(name, script string) target {
	return target{name: name, share: time.Minute, steps: func(seed uint64, _ time.Duration) []step {
		return []step{{args: []string{"sh", "-c", script, "sh", fmt.Sprint(seed)}, tests: []string{"TestFake"}}}
	}}
}

func newRunner(t *testing.T) runner {
	tier.Full(t)
	return runner{dir: t.TempDir(), commit: func() string { return "first" }}
}

// expect runs the targets, and checks the exit code and the table. Each row is a regular expression.
func expect(ctx context.Context, t *testing.T, r runner, targets []target, budget time.Duration, code int, rows ...string) {
	t.Helper()
	var out strings.Builder
	r.out = &out
	got := r.run(ctx, targets, budget)
	table := "\nTARGET RESULT TIME BUDGET ROUNDS DETAIL\n" + strings.Join(rows, ".*\n") + ".*\n$"
	if got != code || !regexp.MustCompile(strings.ReplaceAll(table, " ", " +")).MatchString(out.String()) {
		t.Fatalf("exit code %d, want %d and the rows %q:\n%s", got, code, rows, &out)
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestContinuesAfterFailures(t *testing.T) {
	t.Parallel()
	secondStep, empty := fake("second", pass), fake("empty", "true")
	first := secondStep.steps(0, 0)[0]
	secondStep.steps = func(uint64, time.Duration) []step { return []step{first, {args: []string{"true"}, tests: first.tests}} }
	empty.steps = func(uint64, time.Duration) []step { return []step{{args: []string{"true"}}} }
	targets := []target{fake("bad", pass+"; exit 3"), fake("skip", "echo '--- SKIP: TestFake (0.00s)'"), secondStep, empty, fake("good", pass)}
	expect(t.Context(), t, newRunner(t), targets, time.Hour, 1,
		"bad FAILED .* 12m0s 0 exit status 3: see .*bad.log",
		"skip FAILED .* TestFake skipped or does not exist",
		"second FAILED .* TestFake skipped or does not exist",
		"empty FAILED .* no test ran",
		`good passed \d`)
}

func TestSmallBudgetSkipsTargets(t *testing.T) {
	t.Parallel()
	big := fake("big", "exit 1")
	big.least = 2 * time.Hour
	expect(t.Context(), t, newRunner(t), []target{big, fake("small", pass)}, time.Hour, 0, "big skipped 0s 30m0s 0 needs 2h", `small passed \w+ 1h0m0s 1`)
	expect(t.Context(), t, newRunner(t), []target{big}, time.Hour, 1, "big skipped")
}

func TestOverrunFails(t *testing.T) {
	t.Parallel()
	// The script reports a pass and exits with 0 when it is cut off.
	slow := fake("slow", "trap 'exit 0' QUIT; "+pass+"; sleep 600 & wait")
	expect(t.Context(), t, newRunner(t), []target{slow}, 200*time.Millisecond, 1, "slow FAILED .* exceeded its budget")
}

// A step whose time ends leaves no process, even one that ignores SIGQUIT or has its own process group.
func TestStepKillsItsProcesses(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	dir := t.TempDir()
	pipe := filepath.Join(dir, "pipe")
	must(t, unix.Mkfifo(pipe, 0o600))
	log, err := os.Create(filepath.Join(dir, "log"))
	must(t, err)
	defer log.Close()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	done := make(chan error, 1)
	script := `exec >"$0"; trap 'exit 1' QUIT; (trap '' QUIT; echo; exec sleep 90) & set -m; (echo; exec sleep 90) & wait`
	go func() { done <- step{args: []string{"bash", "-c", script, pipe}}.run(ctx, log) }()
	held, err := os.Open(pipe) // reaches its end when all the processes have exited
	must(t, err)
	defer held.Close()
	must(t, held.SetReadDeadline(time.Now().Add(time.Minute)))
	_, err = io.ReadFull(held, make([]byte, 2))
	must(t, err)
	cancel()
	if err := <-done; err == nil {
		t.Error("the step passed")
	}
	if _, err := io.ReadAll(held); err != nil {
		t.Errorf("a process outlived its step: %v", err)
	}
}

func TestRoundsUseNewSeeds(t *testing.T) {
	t.Parallel()
	seeds := filepath.Join(t.TempDir(), "seeds")
	rounds := fake("rounds", fmt.Sprintf(`echo $1 >>%[1]q; %[2]s; test $(sort -u %[1]q | wc -l) -lt 3`, seeds, pass))
	rounds.repeat = true
	expect(t.Context(), t, newRunner(t), []target{rounds}, time.Minute, 1, `rounds FAILED \w+ 1m0s 2 exit status 1`)
}

func TestRoundsEndWithinBudget(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		left, longest time.Duration
		want          bool
	}{{50 * time.Second, 10 * time.Second, true}, {15 * time.Second, 10 * time.Second, false}, {time.Second, time.Millisecond, false}} {
		if got := roundFits(time.Minute, test.left, test.longest); got != test.want {
			t.Errorf("%+v: got %v", test, got)
		}
	}
}

func TestResume(t *testing.T) {
	t.Parallel()
	const ran, earlier = `good passed \d`, "good passed earlier"
	r, commit := newRunner(t), "first"
	r.commit = func() string { return commit }
	broken, repaired := []target{fake("good", pass), fake("bad", "exit 1")}, []target{fake("good", pass), fake("bad", pass)}
	expect(t.Context(), t, r, broken, time.Hour, 1, ran, "bad FAILED")
	expect(t.Context(), t, r, broken, time.Hour, 1, earlier, "bad FAILED")
	expect(t.Context(), t, r, repaired, time.Hour, 0, earlier, `bad passed \d`)

	// A short run does not stand for a longer one, and a failure cancels an earlier pass.
	expect(t.Context(), t, r, broken, 2*time.Hour, 1, ran, "bad FAILED")
	expect(t.Context(), t, r, broken, time.Hour, 1, earlier, "bad FAILED")

	for _, commit = range []string{"second", "", ""} {
		expect(t.Context(), t, r, repaired, time.Hour, 0, ran, `bad passed \d`)
	}

	// A pass does not count if the files changed while the target ran.
	commit = "third"
	edited := fake("good", pass)
	edited.steps = func(seed uint64, budget time.Duration) []step {
		commit = ""
		return repaired[0].steps(seed, budget)
	}
	expect(t.Context(), t, r, []target{edited}, time.Hour, 0, ran)
	commit = "third"
	expect(t.Context(), t, r, repaired[:1], time.Hour, 0, ran)
}

func TestResumeAfterInterrupt(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	r, targets := newRunner(t), []target{fake("a", pass), fake("b", pass), fake("c", pass)}
	interrupted := slices.Clone(targets)
	interrupted[1].steps = func(seed uint64, budget time.Duration) []step {
		cancel()
		return targets[1].steps(seed, budget)
	}
	expect(ctx, t, r, interrupted, time.Hour, 1, `a passed \d`, "b interrupted", "c interrupted")
	expect(t.Context(), t, r, targets, time.Hour, 0, "a passed earlier", `b passed \d`, `c passed \d`)
}

func TestCleanCommit(t *testing.T) {
	testneed.Programs(t, "git")
	t.Parallel()
	dir := t.TempDir()
	must(t, exec.Command("git", "-C", dir, "init").Run())
	must(t, exec.Command("git", "-C", dir, "-c", "user.name=a", "-c", "user.email=a@example.com", "-c", "commit.gpgsign=false", "commit", "--allow-empty", "-m", "first").Run())
	if cleanCommit(dir) == "" {
		t.Error("a clean tree has no commit")
	}
	must(t, os.WriteFile(filepath.Join(dir, "new.go"), nil, 0o600))
	if commit := cleanCommit(dir); commit != "" {
		t.Errorf("a tree with a new file counts as commit %s", commit)
	}
}

func TestRunSeedSelectsRoundSeeds(t *testing.T) {
	t.Parallel()
	firstRound := func(runSeed uint64) (first uint64) {
		r, noting := newRunner(t), fake("noting", pass)
		r.seed = runSeed
		steps := noting.steps
		noting.steps = func(seed uint64, budget time.Duration) []step {
			first = seed
			return steps(seed, budget)
		}
		expect(t.Context(), t, r, []target{noting}, time.Hour, 0, `noting passed \d`)
		return first
	}

	first, again, next := firstRound(7), firstRound(7), firstRound(8)
	if distance := max(first, next) - min(first, next); first != again || distance < seedsPerRound {
		t.Errorf("the seeds 7, 7 and 8 begin with the rounds %d, %d and %d", first, again, next)
	}
}

func TestChoose(t *testing.T) {
	t.Parallel()
	all := targets([]string{"a", "b"})
	if one, err := choose(all, []string{"upgrade-b"}); err != nil || len(one) != 1 || one[0].name != "upgrade-b" {
		t.Errorf("chose %v, %v", one, err)
	}
	if _, err := choose(all, []string{"sock"}); err == nil || !strings.Contains(err.Error(), "soak") {
		t.Errorf("an unknown name: %v", err)
	}
}

// A renamed test or flag fails here, and not hours into a run.
func TestTargetsNameExistingTestsAndFlags(t *testing.T) {
	t.Parallel()
	imported := []string{"-v", "-count=1", "-timeout=0", "-run", "-skip", "-parallel", "-cpu", "-race", "-rapid.checks", "-mutants"}
	for _, target := range targets([]string{"release"}) {
		for _, s := range target.steps(1, target.share) {
			if s.args[0] == "make" {
				continue
			}
			files, err := filepath.Glob(filepath.Join("../../..", s.args[2], "*_test.go"))
			must(t, err)
			var source strings.Builder
			for _, file := range files {
				text, err := os.ReadFile(file)
				must(t, err)
				source.Write(text)
			}
			wanted := []string{`func Test`}
			for _, name := range s.tests {
				wanted = append(wanted, `func `+name+`\(`)
			}
			for _, arg := range s.args {
				if strings.HasPrefix(arg, "-") && !slices.Contains(imported, arg) {
					wanted = append(wanted, `(flag\.\w+|testseed\.Flag)\("`+arg[1:]+`"`)
				}
			}
			for _, pattern := range wanted {
				if !regexp.MustCompile(pattern).MatchString(source.String()) {
					t.Errorf("target %s: the tests of %s have no %s", target.name, s.args[2], pattern)
				}
			}
		}
	}
}

// Random tests get the round's seed through the environment, except where they have to catch mutants.
func TestStepsGetFreshSeeds(t *testing.T) {
	t.Parallel()
	fresh := fake("fresh", `test "$`+testseed.Variable+`" = "$1" && `+pass)
	expect(t.Context(), t, newRunner(t), []target{fresh}, time.Hour, 0, `fresh passed \d`)
	if s := goTest("fsm", "TestMutants", "-mutants").withSeed(7); len(s.env) > 0 {
		t.Errorf("mutants run as %v", s)
	}
}
