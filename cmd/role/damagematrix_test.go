package role

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/api/overview"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/integration/testkit/damagetest"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

var (
	damageSeed   = testseed.Flag("damage-seed", "seed of TestDamageMatrix")
	damageTrials = flag.Int("damage-trials", trialsPerCluster, "number of trials of TestDamageMatrix; 146 cover each cell once")
)

// trialsPerCluster is the number of trials that one cluster survives in a row.
const trialsPerCluster = 8

// The targets of damage, as patterns in a server's directory.
const (
	logTarget         = "raft.db"
	journalTarget     = "raft.db.journal"
	stateTarget       = "fsm.db"
	snapshotTarget    = "snapshots/*/state.bin"
	descriptionTarget = "snapshots/*/meta.json"
	memoryTarget      = "memory" // the open state
)

// The kinds of damage that a faultyFS plays.
const (
	readError  damagetest.Kind = "read error"
	writeError damagetest.Kind = "write error"
)

// A damageCell is one combination of the matrix.
type damageCell struct {
	target          string
	kind            damagetest.Kind
	leader, running bool
}

func (c damageCell) ofSnapshot() bool { return strings.HasPrefix(c.target, "snapshots/") }

func damageCells() (cells []damageCell) {
	for _, leader := range []bool{true, false} {
		cells = append(cells, damageCell{memoryTarget, damagetest.FlippedBit, leader, true})
		for _, target := range []string{logTarget, journalTarget, stateTarget, snapshotTarget, descriptionTarget, historyFile} {
			for _, kind := range append([]damagetest.Kind{readError, writeError}, damagetest.Kinds...) {
				cells = append(cells, damageCell{target, kind, leader, true}, damageCell{target, kind, leader, false})
			}
		}
	}
	return cells
}

// TestDamageMatrix crosses each file of a server with each kind of damage, on a leader and a follower,
// running and stopped. Meanwhile a user writes, takes snapshots and deletes them. All roles run in this
// process, so a fault that kills a node kills the test.
//
// Every answer and all data must be right, also when the victim leads again. No other role may stop.
// If the victim stops, doctor must name its file, and doctor's commands must make the cluster healthy.
func TestDamageMatrix(t *testing.T) {
	tier.Full(t)
	parallelOnManyCores(t)
	cells := damageCells()
	rand.New(rand.NewPCG(*damageSeed, 0)).Shuffle(len(cells), func(i, j int) { cells[i], cells[j] = cells[j], cells[i] })

	var mu sync.Mutex
	outcomes := make(map[string]int)
	t.Cleanup(func() {
		for _, outcome := range slices.Sorted(maps.Keys(outcomes)) {
			t.Logf("%s: %d", outcome, outcomes[outcome])
		}
	})

	for first := 0; first < *damageTrials; first += trialsPerCluster {
		t.Run(fmt.Sprint("from trial ", first), func(t *testing.T) {
			parallelOnManyCores(t)
			disk := mountFaultyFS(t)
			inVirtualTime(t, func(t *testing.T) {
				site := startDamageSite(t, disk, rand.New(rand.NewPCG(*damageSeed, 1+uint64(first))))
				for trial := first; trial < min(first+trialsPerCluster, *damageTrials); trial++ {
					cell := cells[trial%len(cells)]
					t.Logf("seed %d: trial %d: %+v", *damageSeed, trial, cell)
					outcome := site.try(cell)

					mu.Lock()
					outcomes[fmt.Sprintf("%s, %s, %s", cell.target, cell.kind, outcome)]++
					mu.Unlock()
				}
			})
		})
	}
}

// A damageSite is a cluster whose servers have their directories on a faultyFS.
type damageSite struct {
	*views
	disk   *faultyFS
	random *rand.Rand
	rounds int               // of work
	intact map[string][]byte // the intact content of damaged snapshot files
	runs   [devServers]*serverRun
}

// A serverRun is the life of one server process.
type serverRun struct {
	starts atomic.Int32 // more than 1 if the server has restarted by itself
	exited atomic.Bool
}

// otherVolumes is the number of idle volumes at a site. Their records fill several pages, so the state has a branch page.
const otherVolumes = 90

func startDamageSite(t *testing.T, disk *faultyFS, r *rand.Rand) *damageSite {
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
	t.Cleanup(cancel)
	f := startFleetWith(t, Server{Dir: disk.mount, snapshotAfter: 2}, nil)
	s := &damageSite{views: f.views(ctx, 0, chunk.BlockSize, chunk.Size), disk: disk, random: r, intact: make(map[string][]byte)}

	for i := range otherVolumes {
		s.must(s.users.CreateFile(ctx, client.CreateFileRequest{User: "ann", File: fmt.Sprint("/other", i), Size: 1}), "create")
	}
	s.create("/v", 1)
	s.write("/v", s.places...)
	s.snapshot("/v", "keep")
	s.snapshot("/v", "0")

	for i := range s.servers {
		s.stop(&s.servers[i])
		s.launch(i, nil)
		s.awaitHealth()
	}
	return s
}

// launch starts a server as its command does. The start may fail.
func (s *damageSite) launch(i int, join []address.Server) {
	run, server := new(serverRun), s.times
	server.ID, server.Members, server.Dir, server.Join = s.members[i].ID, s.members, s.serverDir(i), join
	server.network = networkOf(s.t)
	server.joined = func() { run.starts.Add(1) }

	s.runs[i] = run
	s.servers[i] = start(&server, func(ctx context.Context) error {
		defer run.exited.Store(true)
		return server.Run(ctx)
	})
	s.await("the server to start or exit", func() bool { return run.starts.Load() > 0 || run.exited.Load() })
}

// try runs one trial, and returns what became of the victim.
func (s *damageSite) try(cell damageCell) (outcome string) {
	victim := s.chooseVictim(cell.target)
	other := (victim + 1 + s.random.IntN(devServers-1)) % devServers
	if cell.leader {
		s.lead(victim)
	} else {
		s.lead(other)
	}
	older, _ := os.ReadFile(s.newestFile(victim, cell.target)) // none for the memory

	// A leader uses its snapshot only for a follower that is far behind.
	sendsSnapshot := cell.ofSnapshot() && cell.leader && cell.running
	if sendsSnapshot {
		s.stop(&s.servers[other])
	}
	s.work()
	if sendsSnapshot {
		s.awaitSnapshot(victim)
	}

	switch {
	case cell.running:
		s.strike(victim, cell, older)
	case cell.target == journalTarget, cell.target == logTarget && s.random.IntN(2) == 0:
		s.restartWithJournal(victim, func() { s.strike(victim, cell, older) })
	default:
		s.restart(victim, func() { s.strike(victim, cell, older) })
	}
	if sendsSnapshot {
		s.launch(other, nil)
		s.await("the follower to catch up", func() bool { return s.status(other).Healthy })
	}
	s.work()
	if cell.ofSnapshot() && cell.kind == writeError {
		s.awaitSnapshot(victim)
	}

	s.restart(victim, func() {}) // a start reads the files that a running server only writes
	outcome = "continues"
	if s.runs[victim].exited.Load() {
		outcome = "is replaced"
		s.followDoctor(victim, cell)
	}
	s.checkRecovery(victim)

	// A snapshot that the victim has not needed is still damaged, and would be the next trial's second fault.
	for path, intact := range s.intact {
		_ = os.WriteFile(path, intact, 0o600) // fails if the snapshot is gone
	}
	clear(s.intact)
	return outcome
}

// chooseVictim returns a server that has the target.
func (s *damageSite) chooseVictim(target string) (victim int) {
	s.await("a server with "+target, func() bool {
		victim = s.random.IntN(devServers)
		content, _ := os.ReadFile(s.newestFile(victim, target))
		blank := len(bytes.TrimRight(content, "\x00")) == 0 // an earlier trial may have zeroed the history
		return target == memoryTarget || !blank
	})
	return victim
}

// newestFile returns the path of a target behind the mount, or "".
func (s *damageSite) newestFile(server int, target string) string {
	synctest.Wait()
	paths, _ := filepath.Glob(filepath.Join(s.disk.backing, filepath.Base(s.serverDir(server)), target))
	created := func(path string) string { return path[strings.LastIndex(path, "-")+1:] } // a snapshot's name ends with its time
	slices.SortFunc(paths, func(a, b string) int { return cmp.Compare(created(b), created(a)) })
	return cmp.Or(paths...)
}

// awaitSnapshot waits until a server has taken a Raft snapshot, or has exited.
func (s *damageSite) awaitSnapshot(server int) {
	before := s.newestFile(server, snapshotTarget)
	s.work()
	s.await("a Raft snapshot", func() bool { return s.newestFile(server, snapshotTarget) != before || s.runs[server].exited.Load() })
}

// work changes data and metadata, lets the leader purge a snapshot, and verifies all views.
func (s *damageSite) work() {
	previous := fmt.Sprint(s.rounds)
	s.rounds++

	s.write("/v", s.places[s.random.IntN(len(s.places))])
	s.snapshot("/v", fmt.Sprint(s.rounds))
	s.write("/v", s.places...)
	s.detach("/v")
	s.deleteSnapshot("/v", previous)
	s.gone("/v", previous)
	s.compare()

	listed, err := s.users.ListFile(s.ctx, client.ListFileRequest{User: "ann", Dir: "/", Page: client.Page{Limit: 100}})
	s.must(err, "list")
	wrong := func(f client.FileInfo) bool { return !strings.HasPrefix(f.File, "/other") || f.FileLength != 1<<30 }
	if others := slices.DeleteFunc(listed.FileInfos, wrong); len(others) != otherVolumes {
		s.t.Fatalf("the other volumes are %+v", others)
	}
}

func (s *damageSite) strike(victim int, cell damageCell, older []byte) {
	path := s.newestFile(victim, cell.target)
	pattern := filepath.Join(filepath.Base(s.serverDir(victim)), cell.target+"*") // also matches a temporary file

	switch {
	case cell.target == memoryTarget:
		s.must(damagetest.FlipInRecord(s.random, damagetest.InMemory(filepath.Join(s.serverDir(victim), stateTarget))), "flip")
	case cell.kind == readError:
		s.disk.reads.Store(&pattern)
	case cell.kind == writeError:
		s.disk.writes.Store(&pattern)
	default:
		intact, err := os.ReadFile(path)
		s.must(err, "read %s", path)
		if cell.ofSnapshot() {
			s.intact[path] = intact
		}

		_, err = damagetest.Strike(s.random, path, cell.kind, older)
		if errors.Is(err, damagetest.ErrNoTarget) { // the file has not changed, so use the blocks of another one
			older, _ = os.ReadFile(s.newestFile(victim, logTarget))
			withoutMetaPages := older[2*os.Getpagesize():] // with them, a later Strike would take the file for a database
			_, err = damagetest.Strike(s.random, path, cell.kind, withoutMetaPages)
		}
		s.must(err, "damage %s", path)
	}
}

// restart stops a server that still runs, calls meanwhile, and starts it. Half of the stops leave the older
// fsm.db, as a crash does.
func (s *damageSite) restart(server int, meanwhile func()) {
	if s.runs[server].exited.Load() {
		return
	}
	state := s.newestFile(server, stateTarget)
	before, err := os.ReadFile(state)
	s.must(err, "read %s", state)

	_ = s.servers[server].Stop() // fails if the disk does
	if s.random.IntN(2) == 0 {
		s.must(os.WriteFile(state, before, 0o600), "write %s", state)
	}
	meanwhile()
	s.launch(server, nil)
	s.await("the server to catch up or exit", func() bool { return s.runs[server].exited.Load() || s.status(server).Healthy })
}

// restartWithJournal is like restart, but leaves the last entries in the journal, as a crash does.
func (s *damageSite) restartWithJournal(server int, meanwhile func()) {
	s.must(s.users.CreateDir(s.ctx, client.CreateDirRequest{User: "bob", File: fmt.Sprint("/", s.rounds)}), "create a directory")
	synctest.Wait()

	log := filepath.Join(filepath.Base(s.serverDir(server)), logTarget)
	s.disk.writes.Store(&log)
	s.restart(server, func() {
		s.disk.repair()
		meanwhile()
	})
}

// followDoctor executes the steps of the finding about a server that has exited.
func (s *damageSite) followDoctor(victim int, cell damageCell) {
	if slices.Contains([]string{stateTarget, memoryTarget, historyFile}, cell.target) {
		s.t.Fatalf("the server could have repaired itself, but exits with: %v", s.servers[victim].Wait())
	}
	findings := doctor.Judge(overview.Ask(s.ctx, s.users))
	found := slices.IndexFunc(findings, func(f doctor.Finding) bool {
		return strings.Contains(f.What, s.serverDir(victim)) && strings.Contains(f.What, filepath.Base(cell.target))
	})
	if found < 0 {
		s.t.Fatalf("the server exits with %v, but doctor finds: %+v", s.servers[victim].Wait(), findings)
	}

	conf := filepath.Join(s.t.TempDir(), "server.conf")
	s.must(os.WriteFile(conf, []byte("FLAGS= --id"), 0o600), "write the flags")
	for _, step := range findings[found].Actions {
		s.perform(victim, strings.Replace(step.Command, "/etc/localsnap/server.conf", conf, 1), conf)
	}
}

// perform executes one of doctor's commands. conf has the flags of the victim's service.
func (s *damageSite) perform(victim int, command, conf string) {
	switch command {
	case "dmesg":
		s.disk.repair()
	case "systemctl stop localsnap-server":
		_ = s.servers[victim].Stop() // returns the damage
	case "localsnap cluster remove-dead " + s.members[victim].ID:
		s.must(s.users.RemoveServer(s.ctx, client.RemoveServerRequest{ID: s.members[victim].ID, Dead: true}), "remove")
	case "systemctl start localsnap-server":
		flags, err := os.ReadFile(conf)
		s.must(err, "read the flags")
		unnamed := func(at address.Server) bool { return !strings.Contains(string(flags), at.String()) }
		s.launch(victim, slices.DeleteFunc(slices.Clone(s.addresses), unnamed))
	default:
		if editsFiles := strings.HasPrefix(command, "mkdir ") || strings.HasPrefix(command, "sed "); !editsFiles {
			s.t.Fatalf("doctor advises the unknown command %q", command)
		}
		out, err := exec.Command("sh", "-c", strings.ReplaceAll(command, s.disk.mount, s.disk.backing)).CombinedOutput()
		s.must(err, "%s: %s", command, out)
	}
}

// checkRecovery verifies the cluster with the victim as its leader.
func (s *damageSite) checkRecovery(victim int) {
	s.disk.repair()
	s.awaitHealth()
	s.lead(victim)
	s.work()

	for i, run := range s.runs {
		restarted := i != victim && run.starts.Load() != 1
		if restarted || run.exited.Load() {
			s.t.Fatalf("server %d has stopped after the damage to server %d", i, victim)
		}
	}

	// The leader's list of nodes follows the servers with a delay.
	isProblem := func(f doctor.Finding) bool { return f.Severity == doctor.Problem }
	polltest.AwaitWithin(s.t, 5*time.Second, "doctor to find no problem", func() bool {
		return !slices.ContainsFunc(doctor.Judge(overview.Ask(s.ctx, s.users)), isProblem)
	})
}

// status returns the leader's view of a server. It is healthy only if it votes and has caught up.
func (s *damageSite) status(server int) client.Server {
	reply, _ := s.users.ListServers(s.ctx, client.ListServersRequest{})
	for _, listed := range reply.Servers {
		if listed.ID == s.members[server].ID && listed.Role != client.ServerJoining && listed.Behind == 0 {
			return listed
		}
	}
	return client.Server{}
}

func (s *damageSite) awaitHealth() {
	for i := range s.servers {
		s.await(s.members[i].ID+" to be healthy", func() bool { return s.status(i).Healthy })
	}
}

func (s *damageSite) lead(server int) {
	s.await(s.members[server].ID+" to lead", func() bool {
		_ = s.users.TransferLeadership(s.ctx, client.TransferLeadershipRequest{ID: s.members[server].ID}) // repeated until it works
		return s.status(server).Role == client.ServerLeader
	})
}
