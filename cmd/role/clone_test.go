package role

import (
	"fmt"
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// A clone of a volume that is being written is one point in time, and I/O during its flatten leaks
// no space.
func TestCloneBesideWriter(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	const clones, places = 4, 24
	v := startViews(t)
	v.create("/v", 1)
	w := startCounting(v.ctx, v.attach("/v").writer, places)
	var tasks [clones]string
	var taken [clones]uint64
	path := func(i int) string { return fmt.Sprint("/c", i) }
	for i := range clones {
		w.await(t, places*2/3)
		task, err := v.users.Clone(v.ctx, client.CloneRequest{User: "ann", Source: "/v", Destination: path(i)})
		v.must(err, "clone %d", i)
		tasks[i], taken[i] = task, w.begun.Load()
		v.volumes[path(i)] = &modeled{}
		if v.meddle(path(i), task) {
			tasks[i] = ""
		}
	}
	before := uint64(0)
	for i := range clones {
		v.flattened(path(i))
		before = verifyCounts(v.ctx, t, v.session, path(i), "", places, before, taken[i])
	}
	w.finish(t)
	v.detach("/v")
	for i, task := range tasks {
		if task != "" {
			// The one request whose repetition finds what it did before.
			err := v.users.CleanCloneTask(v.ctx, client.CleanCloneTaskRequest{User: "ann", UUID: task})
			if !client.Refused(err, client.NotExist) {
				v.must(err, "clean task %d", i)
			}
		}
	}
	left, err := v.users.GetCloneTaskList(v.ctx, client.CloneTaskListRequest{})
	v.must(err, "list tasks")
	refs, err := v.users.GetCloneRefStatus(v.ctx, client.CloneRefStatusRequest{User: "ann", Source: "/v"})
	v.must(err, "references")
	if left.TotalCount != 0 || refs.RefStatus != client.Unreferenced {
		t.Errorf("left over: tasks %+v, references %+v", left.TaskInfos, refs)
	}
	v.await("nothing to purge", v.idle)
	v.delete("/v") // refused if a hidden snapshot were left
	for i := range clones {
		v.delete(path(i))
	}
	v.purgeTrash()
	v.taken("with nothing left", 0)
}

// meddle tries to cancel a clone's task and clean it up. It reports whether the task was
// cleaned, which is possible once it is done.
func (v *views) meddle(path, task string) (cleaned bool) {
	v.t.Helper()
	err := v.users.CancelSnapshot(v.ctx, client.CancelSnapshotRequest{User: "ann", File: "/v", UUID: uuid.NewString()})
	v.refused(err, client.CancelFinished)
	tasks, err := v.users.GetCloneTasks(v.ctx, client.CloneTasksRequest{User: "ann", File: path})
	v.must(err, "tasks of %s", path)
	if got := tasks.TaskInfos[0]; got.UUID != task || got.FileType != client.FromVolume || got.Src != "/v" {
		v.t.Fatalf("task of %s: %+v", path, got)
	}
	if err = v.users.CleanCloneTask(v.ctx, client.CleanCloneTaskRequest{User: "ann", UUID: task}); err != nil {
		v.refused(err, client.TaskRunning)
	}
	return err == nil
}
