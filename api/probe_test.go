package api

import (
	"context"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/internal/actions"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/fsm"
)

// A probedWorld lists its servers, and records the removals of drives and nodes, as the coordinator does.
type probedWorld struct{ *world }

func (w probedWorld) Servers() (servers []cluster.Server) {
	for _, m := range w.Members(context.Background()) {
		servers = append(servers, m.Server)
	}
	return servers
}

func (w probedWorld) StartJob(ctx context.Context, job inventory.Job) error {
	var c fsm.Command = fsm.RemoveDrive{Chunkserver: 2, Removal: fsm.SafeRemoval}
	if job.Kind == inventory.Retire {
		c = fsm.RetireNode{Node: fsm.NodeInfo{Name: job.Name}, Removal: fsm.SafeRemoval}
	}
	_, err := w.Do(ctx, c)
	return err
}

func TestOnlyARequestWithAnEffectLeavesANote(t *testing.T) {
	w := newShareWorld(t)
	w.service.executor = actions.NewExecutor(probedWorld{w.world}, nil)
	onSecondDrive := func(id chunk.CopysetID) []chunk.Copyset {
		return []chunk.Copyset{{ID: id, Epoch: 1, Members: []chunk.Member{{Chunkserver: 2, State: chunk.InSync}}}}
	}
	first, second := uuid.New(), uuid.New()
	for _, c := range []fsm.Command{
		fsm.CreateVolume{User: "ann", Path: "/disk", Size: 1 << 30},
		fsm.Reserve{User: "ann", Path: "/disk", Machine: "a", Device: "d", UUID: first},
		fsm.Reserve{User: "ann", Path: "/disk", Machine: "b", Device: "d", UUID: second, After: first},
		fsm.SetWebhook{URL: "http://127.0.0.1"}, fsm.SetHeartbeat{URL: "http://127.0.0.1"},
		fsm.RegisterChunkserver{Store: uuid.New(), Address: "test", Pools: true},
		fsm.RegisterChunkserver{Store: uuid.New(), Address: "other", Pools: true},
		fsm.RecordCertificate{Key: hashOfSecret("key"), Profile: fsm.Profile{Name: "m1", Roles: []string{"gateway"}, Addresses: []string{"m1"}}, Expires: 1 << 60},
		fsm.CreatePool{Name: fsm.DefaultPool, Copysets: onSecondDrive(0)},
		fsm.AddPool{Name: "fast", Replicas: 1, Copysets: onSecondDrive(1)},
	} {
		w.must(t, c)
	}
	lastEvent := func() (n uint64) {
		w.fsm.View(func(s *fsm.State) error { n = s.LastEvent(); return nil })
		return n
	}

	for _, request := range []string{
		"CreateToken&For=eve&Hash=" + hashOfSecret("token"), "CreateLogin&For=eve&Hash=" + hashOfSecret("link"),
		"DisableUser&For=eve", "EnableUser&For=eve", "DeleteUser&For=eve", "ProtectFile&File=/gold", "UnprotectFile&File=/gold",
		"ChangeOwner&File=/gold&Owner=bob", "ChangeOwner&File=/common&Owner=bob", "Recover&File=/gold&Name=v1",
		"DeleteFile&File=/gold&Deferred=1", "DeleteSnapshot&File=/gold&Name=v1",
		"TakeOver&UUID=" + second.String(), "DeleteReservation&UUID=" + second.String(), "DeleteFile&File=/disk",
		"SetBackupJob&Name=j&Repository=/r", "RemoveBackupJob&Name=j",
		"RemoveWebhook", "RemoveHeartbeat", "SetCluster&Name=lab", "RemoveChunkserver&ID=1",
		"CreateJoinToken&Name=m2&Roles=gateway&Address.1=m2&Hash=" + hashOfSecret("join"), "RevokeMachine&Name=m1",
		"DeletePool&Name=fast", "RemoveServer&ID=s2", "RemoveDrive&Name=m1/1", "RetireNode&Name=m1",
	} {
		want := lastEvent() + 1
		for attempt := range 2 {
			w.now = w.now.Add(time.Second)
			w.expect("boss", request+"&User=root", succeeds)
			if got := lastEvent(); got != want {
				t.Errorf("after attempt %d of %s, the last event is %d, want %d", attempt, request, got, want)
			}
		}
	}

	before := lastEvent()
	w.expect("boss", "DiscardCopysets", succeeds)
	if lastEvent() != before {
		t.Error("DiscardCopysets has left a note, although no copyset is unknown")
	}
}
