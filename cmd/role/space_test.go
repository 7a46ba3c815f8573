package role

import (
	"cmp"
	"fmt"
	"slices"
	"testing"
	"time"

	gocmp "github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/overview"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// told waits until the API reports the expected space of a volume, in MiB: the head's, and each
// snapshot's by name as "used, shared, current".
func (v *views) told(what, path string, used, shared uint64, now string, snapshots map[string]string) {
	v.t.Helper()
	type told struct {
		Used, Shared uint64
		Now          string
		Snapshots    map[string]string
	}
	want, got := told{used, shared, now, snapshots}, told{}
	defer func() {
		if v.t.Failed() {
			v.t.Logf("%s (-want +got):\n%s", what, gocmp.Diff(want, got))
		}
	}()
	v.await(what, func() bool {
		reply, err := v.users.GetSpace(v.ctx, client.SpaceRequest{User: "ann", File: path})
		v.must(err, "space of %s", path)
		if reply.Space == nil {
			return false
		}
		got = told{reply.Space.Used / mib, reply.Space.Shared / mib, fmt.Sprint(reply.Now.Used/mib, reply.Now.Shared/mib), make(map[string]string)}
		for _, n := range reply.Snapshots {
			got.Snapshots[cmp.Or(string(n.MadeBy), n.Name)] = fmt.Sprint(n.Used/mib, n.Shared/mib, n.Current/mib)
		}
		return gocmp.Equal(got, want)
	})
}

// One request shows the space of a write, and one look shows its rate and latency.
func TestReportsNeedNoSecondRequest(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		v := startViews(t)
		v.create("/v", 1)
		v.fill("/v", 0, 1, 1)
		v.told("after the first write", "/v", 1, 0, "1 0", map[string]string{})

		time.Sleep(200 * time.Millisecond) // the leader rests, but its next periodic measurement is not due
		v.fill("/v", 1, 1, 1)
		reply, err := v.users.GetSpace(v.ctx, client.SpaceRequest{User: "ann", File: "/v"})
		v.must(err, "space")
		if reply.Space.Used != 2*mib {
			t.Errorf("the volume uses %d bytes after a write of its second MiB", reply.Space.Used)
		}

		v.await("rates in a first look", func() bool {
			v.fill("/v", 0, 1, 2)
			now, _, err := new(overview.Observer).Look(v.ctx, v.users)
			v.must(err, "look")
			drivesWrite := slices.ContainsFunc(now.Chunkservers, func(s overview.Chunkserver) bool { return s.WritesPerSecond > 0 })
			return !now.NeedsSecondLook() && drivesWrite && now.Attachments[0].WritesPerSecond > 0 && now.Latency != nil
		})
	})
}

// Reported space matches the disks, and a deletion frees what was predicted.
func TestSpace(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		v := startViews(t)
		v.create("/v", 1)
		v.fill("/v", 0, 6, 1)
		v.snapshot("/v", "a")
		v.fill("/v", 0, 2, 2)
		v.snapshot("/v", "b")
		v.fill("/v", 0, 1, 3)
		v.told("with two snapshots", "/v", 9, 0, "6 5", map[string]string{"a": "6 4 4", "b": "6 5 5"})
		v.taken("with two snapshots", 9)

		// Another leader finds out by itself.
		v.stop(&v.servers[v.leader()])
		v.deleteSnapshot("/v", "b")
		v.gone("/v", "b")
		v.told("without one", "/v", 8, 0, "6 4", map[string]string{"a": "6 4 4"})
		v.taken("without one", 8)

		_, err := v.servers[v.leader()].server.node.Apply(v.ctx, fsm.LimitSpace{User: "ann", Quota: 9 * mib})
		v.must(err, "set a quota")

		// A flattened clone has files together with its parent. They count once in all, and deleting
		// one of the two frees nothing of them.
		v.detach("/v")
		v.clone("/v", "a", "/c")
		v.fill("/c", 5, 1, 4)
		v.detach("/c")
		v.flatten("/c")
		v.flattened("/c")
		v.told("flattened", "/c", 6, 5, "6 5", map[string]string{})
		v.told("flattened", "/v", 8, 5, "6 4", map[string]string{"a": "6 6 4"})
		v.taken("flattened, with data that both have", 9)
		v.await("the user's part", func() bool {
			quota, err := v.users.GetQuota(v.ctx, client.QuotaRequest{User: "ann"})
			v.must(err, "quota")
			return quota.Quota.Used != nil && *quota.Quota.Used == 9*mib
		})

		v.await("a quota that is reached to hold", func() bool {
			err := v.users.CreateFile(v.ctx, client.CreateFileRequest{User: "ann", File: "/more", Size: 1})
			if err == nil {
				v.must(v.users.DeleteFile(v.ctx, client.DeleteFileRequest{User: "ann", File: "/more"}), "delete /more")
			}
			return client.Refused(err, client.InvalidStatus)
		})

		// After a rollback what was there before is only in the snapshot that keeps it, and each way
		// on has written over something of its own.
		v.rollback("/v", "a", false)
		v.fill("/v", 0, 1, 5)
		v.detach("/v")
		v.told("rolled back", "/v", 9, 5, "6 5", map[string]string{"a": "6 6 5", "rollback": "6 4 4"})
		v.delete("/c")
		v.purgeTrash()
		v.told("without the clone", "/v", 9, 0, "6 5", map[string]string{"a": "6 5 5", "rollback": "6 4 4"})
		v.taken("without the clone", 9)
	})
}
