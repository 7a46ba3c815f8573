package fsm

import (
	"slices"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

func createVolumes(t *testing.T, f *FSM, paths ...string) {
	t.Helper()
	for _, path := range paths {
		do(t, f, CreateVolume{User: "ann", Path: path, Size: gib})
	}
}

func purgeVolumes(t *testing.T, f *FSM, paths ...string) {
	t.Helper()
	for _, path := range paths {
		v := volume(t, f, path)
		if writer := ask(t, f, func(s *State) ([]Attachment, error) { return s.Holders(v.ID), nil }); len(writer) > 0 {
			do(t, f, Detach{Attachment: writer[0].ID})
		}
		do(t, f, Delete{User: "ann", Path: path})
		do(t, f, Delete{User: "ann", Path: reload(t, f, v).Path})
		do(t, f, ask(t, f, func(s *State) (Purge, error) { return s.Purge(v.ID) }).Done())
	}
}

// wantDead checks the first and the last ID of each range, with pages of several sizes.
func wantDead(t *testing.T, f *FSM, want ...chunk.VolumeID) {
	t.Helper()
	for _, limit := range []int{1, 2, 100} {
		var got []chunk.VolumeID
		for page := (DeadIDs{Next: 1}); page.Next != 0; {
			page = ask(t, f, func(s *State) (DeadIDs, error) { return s.DeadIDs(page.Next, limit) })
			for _, r := range page.Ranges {
				got = append(got, r.First, r.Last)
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("with pages of %d, the dead IDs are %v, want %v", limit, got, want)
		}
	}
}

func TestDeadIDs(t *testing.T) {
	f := openGolden(t) // its volume has the ID 3
	addTestPool(t, f)
	createVolumes(t, f, "/4", "/5", "/6", "/7", "/8", "/9")
	do(t, f, Delete{User: "ann", Path: "/5"}, Delete{User: "ann", Path: "/7", Volume: 7, Permanent: true})
	purgeVolumes(t, f, "/4", "/8", "/9")
	wantDead(t, f, 1, 2, 4, 4, 8, 9)
	if page := ask(t, f, func(s *State) (DeadIDs, error) { return s.DeadIDs(1, 2) }); page.Next != 6 {
		t.Errorf("a page of two volumes is %+v", page)
	}

	const second, third = 1 << 51, 1 << 52
	do(t, f, Revive{Time: 1 << 50, Chunkservers: 2}, Revive{Time: second, Chunkservers: 2})
	createVolumes(t, f, "/a", "/b", "/c")
	do(t, f, Revive{Time: third, Chunkservers: 2})
	createVolumes(t, f, "/d")
	purgeVolumes(t, f, "/6", "/a", "/b", "/d")
	wantDead(t, f, 1, 2, 4, 4, 6, 6, 8, 9, second+1, second+2, third+1, third+1)
}

// Format 10 has not recorded that the ID 6 was the last one before the revival.
func TestDeadIDsAfterOldRevival(t *testing.T) {
	t.Parallel()
	const revived = 1 << 50
	f := open(t)
	do(t, f, Upgrade{Format: 10})
	addTestPool(t, f)
	createVolumes(t, f, "/3", "/4", "/5", "/6")
	do(t, f, Revive{Time: revived, Chunkservers: 2})
	createVolumes(t, f, "/a", "/b")
	purgeVolumes(t, f, "/4", "/6", "/a")

	err := f.View(func(s *State) error {
		if s.bucket(bucketMeta).Get(keyIssued) != nil {
			t.Error("format 10 has a record that older servers do not write")
		}
		_, err := s.DeadIDs(1, 100)
		return err
	})
	if kind(t, err) != Unsupported {
		t.Errorf("before the upgrade: %v", err)
	}

	do(t, f, Upgrade{Format: 11})
	wantDead(t, f, 1, 2, 4, 4, revived+1, revived+1)
}
