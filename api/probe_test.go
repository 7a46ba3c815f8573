package api

import (
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/fsm"
)

func TestOnlyARequestWithAnEffectLeavesANote(t *testing.T) {
	w := newShareWorld(t)
	first, second := uuid.New(), uuid.New()
	for _, c := range []fsm.Command{
		fsm.CreateVolume{User: "ann", Path: "/disk", Size: 1 << 30},
		fsm.Reserve{User: "ann", Path: "/disk", Machine: "a", Device: "d", UUID: first},
		fsm.Reserve{User: "ann", Path: "/disk", Machine: "b", Device: "d", UUID: second, After: first},
		fsm.SetWebhook{URL: "http://127.0.0.1"}, fsm.SetHeartbeat{URL: "http://127.0.0.1"},
		fsm.RegisterChunkserver{Store: uuid.New(), Address: "test"},
	} {
		w.must(t, c)
	}
	lastEvent := func() (n uint64) {
		w.fsm.View(func(s *fsm.State) error { n = s.LastEvent(); return nil })
		return n
	}

	for _, request := range []string{
		"CreateToken&For=eve&Hash=" + hashOfSecret("token"), "RevokeToken&Hash=" + hashOfSecret("token"),
		"CreateLogin&For=eve&Hash=" + hashOfSecret("link"), "RevokeToken&Hash=" + hashOfSecret("link"),
		"DisableUser&For=eve", "EnableUser&For=eve", "ProtectFile&File=/gold", "UnprotectFile&File=/gold",
		"ChangeOwner&File=/gold&Owner=bob", "ChangeOwner&File=/common&Owner=bob", "Recover&File=/gold&Name=v1",
		"DeleteFile&File=/gold&Deferred=1", "DeleteSnapshot&File=/gold&Name=v1",
		"TakeOver&UUID=" + second.String(), "DeleteReservation&UUID=" + second.String(), "DeleteFile&File=/disk",
		"SetBackupJob&Name=j&Repository=/r", "RemoveBackupJob&Name=j",
		"RemoveWebhook", "RemoveHeartbeat", "SetCluster&Name=lab", "RemoveChunkserver&ID=1",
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
}

func TestEachNoteDependsOnAnEffect(t *testing.T) {
	for name, action := range actions {
		decidesItself := action.carriesNote || name == "DeleteReservation"
		if action.audit != nil && action.probe == nil && !decidesItself {
			t.Errorf("%s needs a probe", name)
		}
	}
}
