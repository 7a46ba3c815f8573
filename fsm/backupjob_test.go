package fsm

import (
	"fmt"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// jobWorld is a state with the backup job "a" and the follow job "f".
type jobWorld struct {
	*testing.T
	f *FSM
}

func planOf(follow bool) BackupPlan {
	return BackupPlan{Follow: follow, Repository: "/r", RepositoryID: id(99), Directory: "/", Every: 60}
}

func newJobWorld(t *testing.T) jobWorld {
	t.Parallel()
	f := open(t)
	do(t, f, Upgrade{Format: Format}, SetBackupJob{Name: "a", Plan: planOf(false), Time: 1}, SetBackupJob{Name: "f", Plan: planOf(true), Time: 1})
	return jobWorld{t, f}
}

func (w jobWorld) job(name string) BackupJob {
	return ask(w.T, w.f, func(s *State) (BackupJob, error) { return s.BackupJob(name) })
}

// claim claims a run that was due at the creation of the job, and returns its number or 0.
func (w jobWorld) claim(job string, lease, now uint64) uint64 {
	w.Helper()
	c := ClaimBackupRun{Job: job, Repository: "/r", RepositoryID: id(99), Runner: "n", Lease: id(lease), Time: now, DueAfter: new(uint64(1))}
	for _, r := range do(w.T, w.f, c).(BackupJob).Open {
		if r.Lease == c.Lease {
			return r.Number
		}
	}
	return 0
}

func (w jobWorld) update(job string, lease, now uint64, state RunState) Kind {
	w.Helper()
	_, err := apply(w.T, w.f, UpdateBackupRun{Job: job, Lease: id(lease), Time: now, Progress: RunProgress{State: state}})
	return kind(w.T, err)
}

func TestRunPassesToAnotherRunner(t *testing.T) {
	w := newJobWorld(t)
	if w.claim("a", 1, 10) != 1 || w.claim("a", 1, 11) != 1 || w.claim("a", 2, 12) != 0 {
		t.Fatalf("a claim, its retry, and a rival: %+v", w.job("a"))
	}
	if w.update("a", 1, runLease, RunRunning) != 0 || w.claim("a", 2, 2*runLease-1) != 0 {
		t.Fatalf("a renewed lease was taken: %+v", w.job("a"))
	}
	if w.claim("a", 2, 2*runLease) != 1 || w.update("a", 1, 2*runLease, RunSucceeded) != NotExist {
		t.Fatalf("after the lease has lapsed: %+v", w.job("a"))
	}
	if w.update("a", 2, 3*runLease, RunSucceeded) != 0 || w.update("a", 2, 4*runLease, RunSucceeded) != 0 || w.claim("a", 3, 4*runLease) != 0 {
		t.Fatalf("the end, its retry, and a late claim: %+v", w.job("a"))
	}
	if j := w.job("a"); j.Last.Attempts != 2 || j.Last.Updated != 3*runLease || j.Succeeded != 10 {
		t.Errorf("the last run is %+v", j.Last)
	}
}

func TestRunThatKillsItsRunnersIsAbandoned(t *testing.T) {
	w := newJobWorld(t)
	for i := range uint64(maxAttempts + 1) {
		w.claim("a", i+1, (i+1)*runLease)
	}
	if j := w.job("a"); len(j.Open) != 0 || j.Last.State != RunAbandoned {
		t.Errorf("after %d claims: %+v", maxAttempts, j)
	}
}

func TestOverlappingJobsTakeTurns(t *testing.T) {
	w := newJobWorld(t)
	do(t, w.f, SetBackupJob{Name: "b", Plan: planOf(false), Time: 1})
	if w.claim("a", 1, 10) == 0 || w.claim("f", 2, 10) == 0 || w.claim("b", 3, 10) != 0 {
		t.Fatal("only the second backup job must wait")
	}
	if w.update("a", 1, 11, RunFailed) != 0 || w.claim("b", 4, 12) == 0 {
		t.Error("the second job still waits")
	}
}

func TestJobsThatShareAGroupTakeTurns(t *testing.T) {
	w := newJobWorld(t)
	for name, group := range map[string]string{"data": "pg", "log": "pg", "mail": "mail"} {
		plan := planOf(false)
		plan.Directory = "/" + name
		volume := plan.Directory + "/v"
		do(t, w.f, CreateDir{User: "ann", Path: plan.Directory}, CreateVolume{User: "ann", Path: volume, Size: gib},
			GroupVolume{User: "ann", Path: volume, Group: group}, SetBackupJob{Name: name, Plan: plan, Time: 1})
	}
	if w.claim("data", 1, 10) == 0 || w.claim("mail", 2, 10) == 0 {
		t.Fatal("jobs with different groups wait for each other")
	}
	if w.claim("log", 3, 10) != 0 {
		t.Fatal("two jobs back up one group at once")
	}
	if w.update("data", 1, 11, RunSucceeded) != 0 || w.claim("log", 4, 12) == 0 {
		t.Error("the second job of the group still waits")
	}
}

func TestRunsAreBounded(t *testing.T) {
	w := newJobWorld(t)
	for i := range uint64(maxPastRuns + 5) {
		do(t, w.f, QueueBackupRun{Job: "a"}, QueueBackupRun{Job: "a"})
		w.claim("a", i+1, 10)
		w.update("a", i+1, 10, RunSucceeded)
	}
	for i := range maxOpenRuns + 1 {
		_, err := apply(t, w.f, QueueBackupRun{Job: "a", Request: RunRequest{Kind: RunFind, Path: fmt.Sprint("/", i)}})
		if (err != nil) != (i == maxOpenRuns) {
			t.Errorf("request %d: %v", i, err)
		}
	}
	j := w.job("a")
	if runs := ask(t, w.f, func(s *State) ([]BackupRun, error) { return s.BackupRuns(j), nil }); len(runs) != maxPastRuns+maxOpenRuns {
		t.Errorf("%d runs are retained", len(runs))
	}
	do(t, w.f, RemoveBackupJob{Name: "a"})
	if runs := ask(t, w.f, func(s *State) ([]BackupRun, error) { return all[BackupRun](s), nil }); len(runs) != 0 {
		t.Errorf("%d runs have outlived their job", len(runs))
	}
}

func TestFailoverAndRevivalPauseJobs(t *testing.T) {
	w := newJobWorld(t)
	w.claim("a", 1, 10)
	w.claim("f", 2, 10)
	for i, user := range []string{"ann", Root} {
		path, reservation := "/"+user, id(uint64(50+i))
		do(t, w.f, CreateStandby{Reserve: Reserve{User: user, Path: path, Machine: "m", Device: "d", UUID: reservation}, Owner: user, Cluster: "c", Source: "s", Size: gib},
			BeginUpdate{User: user, Reservation: reservation, Cluster: "c", Source: "s", Size: gib}, CommitUpdate{User: user, Reservation: reservation, Size: gib, Time: 5},
			ActivateStandby{User: user, Path: path, Failover: true})
		if paused := w.job("f").Paused; (paused == PausedByFailover) != (user == Root) {
			t.Errorf("after a failover by %s, the pause is %q", user, paused)
		}
	}
	if w.update("f", 2, 11, RunRunning) != NotExist || w.update("a", 1, 11, RunRunning) != 0 {
		t.Error("a failover must cancel only the update")
	}
	do(t, w.f, RegisterChunkserver{Store: id(1), Address: "a"}, RegisterChunkserver{Store: id(2), Address: "b"},
		CreatePool{Name: DefaultPool, Copysets: []chunk.Copyset{set(0, 1)}}, Revive{Time: 1 << 50, Chunkservers: 1})
	if w.job("a").Paused != PausedByRestore || w.update("a", 1, 12, RunRunning) != NotExist || w.claim("a", 3, 13) != 0 {
		t.Errorf("after a revival: %+v", w.job("a"))
	}
}

func TestCopyOfRepositoryIsRefused(t *testing.T) {
	w := newJobWorld(t)
	copied := SetBackupJob{Name: "b", Plan: planOf(false), Time: 1}
	copied.Plan.Repository = "/copy"
	if _, err := apply(t, w.f, copied); kind(t, err) != BadStatus {
		t.Errorf("a job for the copy: %v", err)
	}
	do(t, w.f, PauseBackupJob{Name: "a", Reason: PausedByOperator, Time: 2}, copied)
}
