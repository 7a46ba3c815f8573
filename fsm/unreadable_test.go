package fsm

import "testing"

// Older blocks change all that reads them, so no earlier snapshot of a clone can be the base of a backup.
func TestOlderBlocksMarkTheClones(t *testing.T) {
	t.Parallel()
	for format, want := range map[uint64]bool{8: false, 9: true} {
		f := open(t)
		do(t, f, Upgrade{Format: format}, CreateVolume{User: "ann", Path: "/v", Size: gib}, CreateVolume{User: "ann", Path: "/other", Size: gib},
			Clone{User: "ann", Path: "/v", Destination: "/child", Lazy: true, UUID: id(1), Hidden: id(2)},
			CreateSnapshot{User: "ann", Path: "/child", Name: "s", UUID: id(3)},
			Clone{User: "ann", Snapshot: id(3), Destination: "/grandchild", Lazy: true, UUID: id(4)},
			CreateSnapshot{User: "ann", Path: "/grandchild", Name: "s", UUID: id(5)},
			CreateSnapshot{User: "ann", Path: "/other", Name: "s", UUID: id(6)})
		do(t, f, AcceptOlderBlocks{Volume: volume(t, f, "/v").ID})
		for path, want := range map[string]bool{"/child": want, "/grandchild": want, "/other": false} {
			base := ask(t, f, func(s *State) (Content, error) { return s.ContentOf("ann", path, "s") })
			if unchanged := base.Volume.Saved == base.Snapshot; base.PredatesLoss != want || unchanged == want {
				t.Errorf("format %d, %s: predates the loss: %t, equals its snapshot: %t", format, path, base.PredatesLoss, unchanged)
			}
		}
	}
}
