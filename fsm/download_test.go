package fsm

import (
	"testing"

	"github.com/localsnap/localsnap/chunkserver/inventory"
)

var downloadV1 = Attach{Path: "/gold", Snapshot: "v1", ReadOnly: true, Gateway: inventory.ServerGatewayPrefix + "m1:run"}

func hasEnded(t *testing.T, f *FSM, g Grant) bool {
	return ask(t, f, func(s *State) (bool, error) {
		current, err := s.Grant(g.Attachment.ID)
		return s.Ended(current.Attachment), err
	})
}

func TestNewOwnerEndsDownloads(t *testing.T) {
	f := openGolden(t)
	chown := ChangeOwner{Path: "/gold", Owner: "bob"}
	download := do(t, f, downloadV1).(Grant)

	other := do(t, f, Attach{Path: "/gold", Snapshot: "v1", ReadOnly: true, Gateway: "g"}).(Grant)
	wantRefusal(t, f, Occupied, chown)
	if hasEnded(t, f, download) {
		t.Error("a refused command has ended the download")
	}

	do(t, f, Detach{Attachment: other.Attachment.ID}, chown)
	if !hasEnded(t, f, download) {
		t.Error("the former owner's download continues")
	}
}

func TestDeferredDeletionWaitsForDownloads(t *testing.T) {
	for name, prepare := range map[string][]Command{"without clones": nil, "with a clone": {cloneGolden("/job", 0)}} {
		t.Run(name, func(t *testing.T) {
			f := openGolden(t)
			download := do(t, f, append(prepare, downloadV1)...).(Grant)
			if ask(t, f, func(s *State) (bool, error) { _, waits := s.Obstructed(deferV1); return waits, nil }) {
				t.Error("the leader would wait for the download")
			}

			do(t, f, deferV1, CreateSnapshot{User: "ann", Path: "/gold", Name: "v1", UUID: id(2)})
			stored := func() bool {
				return ask(t, f, func(s *State) (bool, error) {
					n, _ := load[Snapshot](s, download.Attachment.Snapshot[:])
					return n.Hidden, nil
				})
			}
			if !stored() || hasEnded(t, f, download) {
				t.Fatal("the download has lost its snapshot")
			}

			do(t, f, Detach{Attachment: download.Attachment.ID})
			if got, want := stored(), prepare != nil; got != want {
				t.Errorf("after the download, the snapshot exists: %t", got)
			}
		})
	}
}
