package role

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/liveness"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/volume"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/mutants"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// The backup has a purge, a flatten, a schedule and an undo snapshot that are due. None of them proceeds before the
// acceptance, however long that takes, and all proceed after it.
func TestUnacceptedRestoreChangesNothing(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 3*patience)
		defer cancel()
		v := startFleet(t, nil).views(ctx, scattered(1)[:4]...)
		backup := v.backupWithWork()
		stored, writer := v.storedOn(0), v.volumes["/v"].writer

		v.restoreUnaccepted(backup, time.Now())
		for i := range v.chunkservers {
			v.startChunkserver(i)
		}
		v.awaitVerified()
		v.stop(&v.servers[0])
		v.startServer(0)
		listed := v.snapshotStates("/v")
		time.Sleep(patience)

		v.must(v.compareHead("/clone", v.volumes["/clone"].head), "read a clone")
		v.expectNoWriter("/v", writer)
		v.expectWait("DeleteSnapshot", "File=/v", "Name=source")
		v.expectWait("CreateSnapshot", "File=/v", "Name=new")
		v.expectWait("ResumeBackupJob", "Name=nightly")
		v.expectWait("DiscardCopysets")
		v.expectWait("CheckErase", "Store="+uuid.NewString())
		v.expectOnlyHarmlessDuties()
		if now := v.snapshotStates("/v"); !maps.Equal(now, listed) {
			t.Errorf("the snapshots have changed from %v to %v", listed, now)
		}
		v.stop(&v.chunkservers[0])
		if now := v.storedOn(0); !slices.Equal(now, stored) {
			t.Errorf("the drive has changed from\n%v\nto\n%v", stored, now)
		}
		v.startChunkserver(0)

		v.accept()
		v.gone("/v", "deleted")
		v.flattened("/clone")
		v.await("the schedule to run, and the undo snapshot to expire", func() bool {
			names := strings.Join(slices.Collect(maps.Keys(v.snapshotStates("/v"))), " ")
			return strings.Contains(names, string(client.BySchedule)) && !strings.Contains(names, string(client.ByRollback))
		})
		v.write("/v", v.places...)
		v.compare()
	})
}

// backupWithWork stops all drives, and returns a backup in which the leader has work of several kinds.
func (v *views) backupWithWork() string {
	v.create("/v", 1)
	for _, name := range []string{"source", "deleted"} {
		v.write("/v", v.places...)
		v.snapshot("/v", name)
	}
	v.clone("/v", "source", "/clone")
	v.undo = new(uint64(90))
	v.rollback("/v", "source", false)
	v.write("/v", v.places...)
	v.await("the purges", v.idle)

	for i := range v.chunkservers {
		v.stop(&v.chunkservers[i])
	}
	v.deleteSnapshot("/v", "deleted")
	v.flatten("/clone")
	v.must(v.users.SetSchedule(v.ctx, client.SetScheduleRequest{User: "ann", File: "/v", Every: 60, Keep: "2"}), "set a schedule")
	return v.backup()
}

// storedOn describes the layers and the liveness records of a stopped chunkserver.
func (v *views) storedOn(chunkserver int) (stored []string) {
	v.t.Helper()
	found, err := store.Inspect(v.chunkserverDir(chunkserver))
	v.must(err, "inspect the drive")
	for _, c := range found.Copysets {
		for id, token := range c.Tokens {
			if liveness.Is(id) {
				stored = append(stored, fmt.Sprint("record ", c.Copyset, id, token))
			}
		}
	}

	err = found.Layers(func(l store.LayerInfo) { stored = append(stored, fmt.Sprint("layer ", l)) })
	v.must(errors.Join(err, found.Close()), "list the layers")
	slices.Sort(stored)
	return stored
}

// snapshotStates returns the status of all snapshots of a volume, by their maker and name.
func (v *views) snapshotStates(path string) map[string]client.SnapshotStatus {
	v.t.Helper()
	found, err := v.users.GetFileSnapshotInfo(v.ctx, client.SnapshotInfoRequest{User: "ann", File: path, Made: true})
	v.must(err, "list the snapshots of %s", path)

	states := make(map[string]client.SnapshotStatus)
	for _, s := range found.Snapshots {
		states[fmt.Sprint(s.MadeBy, ":", s.Name)] = s.Status
	}
	return states
}

// expectOnlyHarmlessDuties checks which duties the leader has run, and that the wait has made none of them fail.
func (v *views) expectOnlyHarmlessDuties() {
	v.t.Helper()
	harmless := strings.Fields(`stay_awake reconcile_copysets probe_lost_drives advance_clock record_positions expire_leases
		measure_space verify_restored_volumes fence_restored_volumes continue_node_jobs check_background_steps find_plain_text note_election`)

	duties, err := v.servers[v.leader()].server.coordinator.Duties()
	v.must(err, "list the duties")
	for _, d := range duties {
		if !slices.Contains(harmless, d.Name) {
			v.t.Errorf("the duty %s has run", d.Name)
		}
		if d.Err != nil {
			v.t.Errorf("the duty %s fails: %v", d.Name, d.Err)
		}
	}
}

// expectWait sends a request once, and checks that it must wait for the acceptance.
func (v *views) expectWait(action string, parameters ...string) {
	v.t.Helper()
	query := strings.Join(append(parameters, "Version=1.5", "User=ann", "Action="+action), "&")
	response, err := v.users.HTTP.Get(fmt.Sprintf("http://%s/SnapshotCloneService?%s", v.addresses[0], query))
	v.must(err, "send %s", action)
	defer response.Body.Close()

	var reply client.Reply
	v.must(json.NewDecoder(response.Body).Decode(&reply), "read the reply to %s", action)
	if reply.Code != client.Stopped || !strings.Contains(reply.Detail, fsm.AcceptCommand) {
		v.t.Fatalf("%s does not wait for the acceptance: code %d, %q", action, reply.Code, reply.Detail)
	}
}

// expectNoWriter checks that a volume gets no writer, and that some writers from before the restore have ended.
func (v *views) expectNoWriter(path string, earlier ...*volume.Volume) {
	v.t.Helper()
	v.expectOpenWaits(wire.Open{Path: path})
	for _, w := range earlier {
		if err := w.WriteAt(v.ctx, block(1), v.places[0]); err == nil {
			v.t.Fatal("a writer from before the restore still writes")
		}
	}
}

// expectOpenWaits checks that an attachment must wait for the acceptance.
func (v *views) expectOpenWaits(req wire.Open) {
	v.t.Helper()
	var err error
	v.await("the leader's reply to an attachment", func() bool { // the gateway may still be connecting
		ctx, cancel := context.WithTimeout(v.ctx, 100*time.Millisecond)
		defer cancel()
		_, err = v.session.Attach(ctx, req)
		return !errors.Is(err, context.DeadlineExceeded)
	})
	if !errors.Is(err, wire.ErrUnavailable) || !strings.Contains(err.Error(), fsm.AcceptCommand) {
		v.t.Fatalf("an attachment does not wait for the acceptance: %+v: %v", req, err)
	}
}

// compareHead is compareView for a head, without a writer.
func (v *views) compareHead(path string, want content) error {
	reader, err := v.session.Attach(v.ctx, wire.Open{Path: path, ReadOnly: true})
	if err != nil {
		return err
	}
	return errors.Join(v.compareView(path, "", reader, want), reader.Close(v.ctx))
}

// Before the acceptance, a read-only disk works, and a writing disk waits. So does a disk that only a newer backup knows.
func TestDisksBeforeTheAcceptance(t *testing.T) {
	virtual(t, func(t *testing.T) {
		v := startViews(t, 0)
		reserve := func(path string, readOnly bool) string {
			r, err := v.users.CreateReservation(v.ctx, client.CreateReservationRequest{User: "ann", File: path, Readonly: readOnly, Machine: "m", Device: "d"})
			v.must(err, "reserve %s", path)
			return r.UUID
		}
		for _, path := range []string{"/known", "/later"} {
			v.create(path, 1)
			v.write(path, 0)
			v.detach(path)
		}
		known := reserve("/known", false)
		backup := v.backup()
		later := reserve("/later", false)

		v.restoreUnaccepted(backup, time.Now())
		v.awaitVerified()
		_, err := v.users.TakeOver(v.ctx, client.TakeOverRequest{User: "ann", UUID: known})
		v.must(err, "confirm the disk")
		v.await("the fences", func() bool { return v.compareHead("/later", v.volumes["/later"].head) == nil && v.unfenced() == 0 })
		v.expectOpenWaits(wire.Open{Reservation: known})
		v.expectOpenWaits(wire.Open{Reservation: later})
		v.expectWait("CreateReservation", "File=/later", "Machine=m", "Device=e")

		reader, err := v.session.Attach(v.ctx, wire.Open{Reservation: reserve("/later", true), ReadOnly: true})
		v.must(err, "attach a read-only disk")
		v.must(v.compareView("/later", "", reader, v.volumes["/later"].head), "read it")

		v.accept()
		_, err = v.session.Attach(v.ctx, wire.Open{Reservation: known})
		v.must(err, "attach the confirmed disk")
		if _, err := v.session.Attach(v.ctx, wire.Open{Reservation: later}); !errors.Is(err, wire.ErrNotExist) {
			t.Errorf("the unknown disk gets %v", err)
		}
	})
}

func (v *views) unfenced() int {
	v.t.Helper()
	n, err := v.servers[v.leader()].server.coordinator.Unfenced()
	v.must(err, "count the unfenced volumes")
	return n
}

// The older backup knows only drives that have outdated replicas or none. Its restore must not give those replicas the
// latest epoch, or the restore of the newer backup would prefer them too.
func TestUnacceptedRestorePromotesNoOutdatedReplica(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		defer cancel()
		v := startFleetWith(t, Server{ReplaceAfter: 5 * time.Second}, nil).views(ctx, scattered(1)[:4]...)
		older, added := v.moveToNewDrives()
		newer := v.backup()

		v.restoreUnaccepted(older, time.Now())
		v.startChunkserver(0)
		time.Sleep(10 * time.Second)

		v.restoreUnaccepted(newer, time.Now())
		for _, i := range added {
			v.startChunkserver(i)
		}
		v.accept()
		v.compare()
	})
}

// TestAcceptanceMutants lets each thing that waits for the acceptance proceed.
func TestAcceptanceMutants(t *testing.T) {
	const (
		model, nothing, disks = "TestRestoreModel", "TestUnacceptedRestoreChangesNothing", "TestDisksBeforeTheAcceptance"
		state, leader         = "../../fsm/", "../../cluster/coordinator/"
		lostData              = "is marked|the marks are|holds the stamp"
	)
	duty := func(name string) mutants.Edit {
		row := fmt.Sprintf("{name: %q,", name)
		return mutants.Edit{File: leader + "duty.go", Old: row, New: row + " harmless: true,"}
	}
	command := func(name, by, says string) mutants.Mutant {
		return mutants.Mutant{Name: "admit " + name, File: state + "acceptance.go", Old: "case Once:", New: "case " + name + ":\nreturn true\ncase Once:", By: by, Says: says}
	}

	all := []mutants.Mutant{
		{Name: "purge", File: leader + "purge.go", Old: "err := m.checkAccepted(); err != nil", New: "err := m.checkAccepted(); false",
			More: []mutants.Edit{duty("start_purges")}, By: model, Says: lostData},
		{Name: "keep known writers", File: state + "revive.go", Old: "written && endsWriters", New: "written && endsWriters && false", By: nothing, Says: "still writes"},
		{Name: "attach writers", File: state + "acceptance.go", Old: "case Attach:\n\t\treturn c.ReadOnly", New: "case Attach:\nreturn true", By: model, Says: "attachment does not wait"},
		{Name: "claim for writers", File: state + "acceptance.go", Old: "return r.ReadOnly", New: "return r.ReadOnly || true", By: disks, Says: "attachment does not wait"},
		{Name: "reserve for writers", File: state + "acceptance.go", Old: `c.Snapshot != ""`, New: "true", By: disks, Says: "CreateReservation does not wait"},
		{Name: "end unknown disks", File: leader + "acceptance.go", Old: "isDisk && refused", New: "false && isDisk && refused", By: disks, Says: "attachment does not wait"},
		{Name: "expire in a tick", File: state + "clock.go", Old: "if s.Unaccepted() {", New: "if false {", By: nothing, Says: "snapshots have changed"},
		{Name: "confirm pools", File: leader + "pool.go", Old: "r.checkAccepted() != nil", New: "false", By: nothing, Says: "reconcile_copysets fails"},
		{Name: "erase drives", File: "../../cluster/internal/nodes/safety.go", Old: "if v.unaccepted {", New: "if false {", By: nothing, Says: "CheckErase does not wait"},
		{Name: "resume from outdated replicas", File: "../../cluster/fleet/partial.go", Old: "if state.Lost(p.Name) {", New: "if state.Lost(p.Name) || !state.Unaccepted() {",
			By: "TestAcceptanceWaitsForNewerDrives", Says: "have resumed"},
		{Name: "promote outdated replicas", File: "../../cluster/fleet/rerestore.go", Old: "if r.Unchanged && !a.include(end.Epoch) {", New: "if false {",
			More: []mutants.Edit{{Old: "if len(fork.Returned) == 0 {", New: "if true {"}},
			By:   "TestSecondRestoreKeepsReturnedDrives", Says: lostData},
		command("Delete", model, "DeleteFile does not wait"),
		command("Recover", model, "Recover does not wait"),
		command("DeleteSnapshot", nothing, "DeleteSnapshot does not wait"),
		command("CreateSnapshot", nothing, "CreateSnapshot does not wait"),
		command("PauseBackupJob", nothing, "ResumeBackupJob does not wait"),
		command("DiscardCopysets", nothing, "DiscardCopysets does not wait"),
	}
	for name := range strings.FieldsSeq(`grow_pools expire_recycle_bin sweep start_scheduled_snapshots prune_removed_schedules
		start_flattens start_purges finish_moves fence_dead_ids`) {
		e := duty(name)
		all = append(all, mutants.Mutant{Name: "run " + name, File: e.File, Old: e.Old, New: e.New, By: nothing, Says: name + " has run"})
	}
	mutants.Hunt{Args: []string{"-restore-seed", "1", "-restore-seeds", "3"}}.Catch(t, all)
}
