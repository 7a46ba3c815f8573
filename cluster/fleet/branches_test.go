package fleet_test

import (
	"bufio"
	"cmp"
	"flag"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

var branches = flag.Bool("branches", false, "run TestBranches, with TestCluster's -schedules")

// decisions are the packages, and files, that decide what a simulated cluster does. The protocol
// (package replica), the claims of paired disks and the order of a resync's tasks have random tests of their own.
var decisions = []string{
	"cluster/fleet/", "cluster/lease/lease.go", "cluster/lease/task.go", "cluster/awake/",
	"chunkserver/resync/room.go", "chunkserver/resync/survey.go", "chunkserver/wire/hello.go",
	"api/doctor/chunkservers.go", "api/doctor/copysets.go", "api/doctor/network.go", "api/doctor/placement.go", "api/doctor/space.go",
}

// unreadableRanges is the file that lists the ranges of corrupt blocks, which the simulator lacks. It changes no
// placement. The tests of last copies in package role use real stores.
const unreadableRanges = "cluster/fleet/unreadable.go"

// vetoing are the files of the guard. No test may see a veto, except with a mutant of the planner.
var vetoing = []string{"cluster/fleet/guard.go", "cluster/fleet/veto.go"}

// slowReads is the file that judges the time of reads, which the simulator lacks. It changes no placement.
const slowReads = "cluster/fleet/slowreads.go"

// churning is the file that notices endless moves, which the simulator must not have. It changes no placement.
const churning = "cluster/fleet/churn.go"

// untried are branches that no schedule takes, by file and the line on which they begin, and
// why.
var untried = map[string]string{
	"explain.go: case slices.Contains(o.reports[before.ID].Corrupt, id):": noCorruptJournal,
	"reports.go: if !slices.Contains(r.Corrupt, chunkserver) {":           noCorruptJournal,

	"loss.go: if err := f.guardLoss(now, config, next, c.Lost); err != nil {":                                                 "no test may see a veto",
	"replicas.go: if primary := o.judge(config, memberOf(config, config.Primary)); config.HasCurrent() && !primary.sound() {": "it takes three faults and a lower count; TestSmallCases has those",

	"task.go: if len(fences) > 0 {": "no volume is attached before there are copysets",
	"task.go: if !e.begun && !e.done && l.endings[e.ending.attachment.ID] == e.ending { // skip tasks that bypassed the queue or are obsolete": "no client waits for a volume whose task is queued",
	"lease.go: if r := l.runs[id]; r == nil || !r.connected {":                                                                                 "a connection is closed long before its gateway is lost, if that does not hang",
	"lease.go: func (l *Lessor) Heard(id uuid.UUID) time.Time { return l.runs[id].lastContact }":                                               notDeciding,
	"lease.go: func (l *Lessor) Holds(now time.Time, a fsm.Attachment) bool { return l.leaseState(now, a) == held }":                           notDeciding,
	"lease.go: func (l *Lessor) Gone(now time.Time, g Gateway) bool {":                                                                         "no simulated disk is paired",

	"lease.go: if l.SkipPlaceholders {": "only the coordinator ends the placeholders of a restore itself, and its tests have that",
	"lease.go: func (l *Lessor) Hurry(now time.Time, state *fsm.State, copysets int, a fsm.Attachment) []*Errand {": "no simulated request waits for an attachment; the coordinator's tests have those",
	"lease.go: func (l *Lessor) Unfenced() int { return l.placeholders }":                                           notDeciding,

	"admit.go: if said.Past != nil {":                                                                           alwaysWithPast,
	"adopt.go: if past := s.Said.Past; past != nil {":                                                           alwaysWithPast,
	"clock.go: if next.Clock = f.Clock(now); next.Clock == 0 {":                                                 "simulated metadata has a clock before the first tick",
	"adopt.go: if d.span.replicas == 0 {":                                                                       "a new range is on connected disks of its class",
	"fleet.go: if len(configs) == maxConfigured {":                                                              "simulated clusters have few copysets",
	"lastcopy.go: if sole == nil {":                                                                             "the damage of a member without a session is unknown, so the check before it has kept the replica",
	"lastcopy.go: if int(w.Copyset) >= len(f.copysets) {":                                                       "a waiver names a copyset that the same metadata has",
	"lastcopy.go: if int(d.Copyset) >= len(f.copysets) {":                                                       "no scenario has a corrupt replica of a copyset that the metadata lacks",
	"load.go: func (f *Fleet) Measure(bytes map[chunk.CopysetRange]uint64) { f.measured = bytes }":              "simulated leaders do not measure ranges; TestGrowth does",
	"load.go: if d.system {":                                                                                    "no simulated disk is a system's; TestSystemDiskAttractsNoReplicas has one",
	"loss.go: if _, err := state.Chunkserver(id); err != nil {":                                                 "operators name only chunkservers that exist",
	"loss.go: if next, err = f.emptyMember(state, config, seen, replicas); err != nil {":                        classSurvives,
	"loss.go: if len(candidates) == 0 {":                                                                        classSurvives,
	"loss.go: if err != nil {":                                                                                  "a stranded copyset belongs to a pool",
	"place.go: if len(f.pools) == 0 {":                                                                          "simulated leaders read the metadata first",
	"place.go: if f.class(id) == p.Class {":                                                                     "the second class joins after the default pool has its copysets",
	"place.go: if d.span.Count = f.rangeSize(len(d.disks), p.Replicas, limit); d.span.Count < f.cfg.Copysets {": "no simulated cluster runs out of copyset IDs",
	"place.go: if d, err := f.NextRange(now, state, p); err == nil {":                                           "a pool that must grow has a disk for each replica",
	"plan.go: if d == nil {":                                                                                    "the metadata knows every member",
	"pool.go: if s, ok := findSpan(o.spans, id); ok {":                                                          withoutSpans,
	"pool.go: return span{replicas: o.copies, weight: 1, measured: true}":                                       withoutSpans,
	"pool.go: func (f *Fleet) Version() uint64 { return f.version }":                                            notDeciding,
	"pool.go: func (f *Fleet) FirstRange() chunk.CopysetRange {":                                                notDeciding,
	"pool.go: if s.Said.Class == fsm.DefaultClass {":                                                            "simulated chunkservers of the default class name none",
	"spread.go: if other != d {":                                                                                "a candidate is never a member",
	"watch.go: if s.Chunkserver.ID != 0 {":                                                                      "simulated chunkservers send heartbeats only once they are registered",

	"survey.go: default: // some blocks are still live":                "simulated parts have one block",
	"room.go: func (r *Room) Claimed() (copysets int, bytes uint64) {": notDeciding,
	"room.go: if claim, ok := r.claims[id]; ok {":                      "hardly any schedule delivers a part after its resync has ended; see TestLatePartReservesNothing",
	"room.go: func (r *Room) Left() chunk.Room {":                      notDeciding,

	"chunkservers.go: if e.byKey[f.Key] == nil { // several directories may have been tried at one address": "no schedule has two rejected directories at one address",
	"space.go: case percent >= fullPercent, percent >= spaciousPercent && e.isOpen(k):":                     unmeasured,
	"space.go: default:": unmeasured,
	"space.go: case float64(c.Free) < enoughSpace*float64(c.Used+c.Free) && e.open[k].Severity == string(Warning):": "simulated leaders record no events",
	`placement.go: case oneHost && !named && fleet[0].Host != "":`:                                                  "a simulated address does not contain its machine's name",
	"space.go: if e.Trash > 0 {": "the simulated doctor does not list the recycle bin",
}

const (
	alwaysWithPast   = "each simulated chunkserver registers with its past, as the real one does"
	noCorruptJournal = "no simulated journal is corrupt"
	unmeasured       = "simulated leaders do not measure pools"
	notDeciding      = "it tells others what is known"
	classSurvives    = "no scenario loses all disks of a class"
	withoutSpans     = "only unit tests have copysets outside all ranges"
)

// simulated matches the tests that run in the simulator: TestCluster, and the scenarios for events
// that no random schedule has, such as an accepted loss.
const simulated = "^Test(Cluster$|Jobs|Blocked|Machines|AcceptLoss|HalfResynced|Recreate|Restore|Rollback|SpreadSurvives|CutBetween|CutKeeps|LastingCut|FailoverIsBatched|SlowDisk|TwoSlowDisks|DoctorFinds|Laggard|Margin|Isolated|LastCopy|LowerCount|Waiver|Outvoted|ForgetfulDrives|Journal(Device|Is|Lost|Scrub))"

// TestBranches: the simulator and its scenarios take every branch of the decisions, and pass it by.
func TestBranches(t *testing.T) {
	if !*branches {
		t.Skip("without -branches")
	}
	profile := filepath.Join(t.TempDir(), "profile")
	var packages []string
	for _, path := range decisions {
		packages = append(packages, module+filepath.Dir(path))
	}
	// Counts are exact if there is one thread.
	cluster := exec.Command("go", "test", "-count=1", "-cpu=1", "-timeout", "0", "-run", simulated, "-schedules", fmt.Sprint(*schedules), "-schedule", fmt.Sprint(*firstSchedule),
		"-covermode=count", "-coverpkg", strings.Join(packages, ","), "-coverprofile", profile, ".")
	if out, err := cluster.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	counts, err := readProfile(profile)
	if err != nil {
		t.Fatal(err)
	}
	maps.DeleteFunc(counts, func(name string, _ stretches) bool {
		return slices.Contains(vetoing, name) || slices.Contains([]string{unreadableRanges, slowReads, churning}, name)
	})
	gone := maps.Clone(untried)
	for _, name := range slices.Sorted(maps.Keys(counts)) {
		for _, found := range oneSided(t, name, counts[name]) {
			if _, known := untried[found.what]; !known {
				t.Errorf("%s:%d: %s: %s", name, found.line, found.how, found.what)
			}
			delete(gone, found.what)
		}
	}
	for what := range gone {
		t.Logf("is taken now and then, or not there any more: %s", what)
	}
}

// A side is a branch that was never taken, or always.
type side struct {
	line      int
	what, how string
}

// oneSided returns the branches of a file that were not taken both ways.
func oneSided(t *testing.T, name string, blocks stretches) (found []side) {
	files := token.NewFileSet()
	source, err := os.ReadFile(filepath.Join("../..", name))
	if err != nil {
		t.Fatal(err)
	}
	file, err := parser.ParseFile(files, name, source, 0)
	if err != nil {
		t.Fatal(err)
	}
	lines := strings.Split(string(source), "\n")
	report := func(line int, how string) {
		found = append(found, side{line, filepath.Base(name) + ": " + strings.TrimSpace(lines[line-1]), how})
	}
	slices.SortFunc(blocks, func(a, b stretch) int { return a.from.compare(b.from) })
	reached := func(n ast.Node) int { return blocks.last(position(files, n.Pos())).count }
	entered := func(body ast.Node) int {
		from, to := position(files, body.Pos()), position(files, body.End())
		if b := blocks.last(to); b.from.compare(from) >= 0 {
			return blocks[slices.IndexFunc(blocks, func(b stretch) bool { return b.from.compare(from) >= 0 })].count
		}
		return 0 // nothing is in there
	}

	// checkBody reports the first statement of a body that never ran. If none ran, it reports the body's head.
	skipped := make(map[ast.Node]bool)
	checkBody := func(head token.Pos, body []ast.Stmt) {
		first := slices.IndexFunc(body, func(s ast.Stmt) bool { return !isClause(s) && reached(s) == 0 })
		if first < 0 {
			return
		}

		if first > 0 {
			head = body[first].Pos()
		}
		report(files.Position(head).Line, "never done")
		for _, s := range body[first:] {
			skipped[s] = true
		}
	}

	ast.Inspect(file, func(n ast.Node) bool {
		if skipped[n] {
			return false
		}

		switch n := n.(type) {
		case *ast.FuncDecl:
			if entered(n.Body) == 0 {
				if len(n.Body.List) > 0 {
					report(files.Position(n.Pos()).Line, "never called")
				}
				return false
			}
		case *ast.BlockStmt:
			checkBody(n.Lbrace, n.List)
		case *ast.CaseClause:
			checkBody(n.Colon, n.Body)
		case *ast.CommClause:
			checkBody(n.Colon, n.Body)
		case *ast.IfStmt:
			if n.Else == nil && reached(n) > 0 && reached(n) == entered(n.Body) {
				report(files.Position(n.Pos()).Line, "always so")
			}
		case *ast.SwitchStmt:
			taken := 0
			for _, c := range n.Body.List {
				c := c.(*ast.CaseClause)
				if c.List == nil {
					return true // there is a default
				}
				taken += entered(c)
			}
			if reached(n) > 0 && reached(n) == taken {
				report(files.Position(n.Pos()).Line, "always one of these")
			}
		}
		return true
	})
	return found
}

// isClause reports whether a statement is a case of a switch or a select.
func isClause(s ast.Stmt) bool {
	switch s.(type) {
	case *ast.CaseClause, *ast.CommClause:
		return true
	}
	return false
}

// A place is where code begins.
type place struct{ line, column int }

func position(files *token.FileSet, pos token.Pos) place {
	p := files.Position(pos)
	return place{p.Line, p.Column}
}

func (p place) compare(o place) int { return cmp.Or(p.line-o.line, p.column-o.column) }

// A stretch is code that is run as a whole, so many times.
type stretch struct {
	from  place
	count int
}

type stretches []stretch

// last returns the last stretch that begins at a place, or before.
func (s stretches) last(p place) stretch {
	i, found := slices.BinarySearchFunc(s, p, func(s stretch, p place) int { return s.from.compare(p) })
	if !found {
		i--
	}
	return s[i]
}

// module is what paths of packages begin with.
const module = "github.com/localsnap/localsnap/"

// readProfile returns the blocks of the files that decide.
func readProfile(path string) (map[string]stretches, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	counts := make(map[string]stretches)
	for lines := bufio.NewScanner(file); lines.Scan(); {
		name, rest, _ := strings.Cut(lines.Text(), ":")
		var b stretch
		var skip int
		if n, _ := fmt.Sscanf(rest, "%d.%d,%d.%d %d %d", &b.from.line, &b.from.column, &skip, &skip, &skip, &b.count); n == 6 {
			name = strings.TrimPrefix(name, module)
			if slices.ContainsFunc(decisions, func(path string) bool { return strings.HasPrefix(name, path) }) {
				counts[name] = append(counts[name], b)
			}
		}
	}
	return counts, nil
}
