package vfs

import "testing"

// dirWatch reports each directory sync.
type dirWatch struct {
	FS
	syncing func()
}

func (w dirWatch) SyncDir(dir string) error {
	w.syncing()
	return w.FS.SyncDir(dir)
}

// Every write calls Room, which must not block on the disk while the reserve is being filled.
func TestReserveIsFilledBesideWrites(t *testing.T) {
	var r *Reserve
	syncs := 0
	r, err := HoldReserve(dirWatch{Dir(t.TempDir()), func() {
		syncs++
		if !r.mu.TryLock() {
			t.Fatal("Room blocks during a sync")
		}
		r.mu.Unlock()
	}})
	if err != nil {
		t.Fatal(err)
	}
	if err := r.Fill(4 * reserveBytes); err != nil {
		t.Fatal(err)
	}
	if r.Room().Files != 4 || syncs == 0 {
		t.Errorf("%+v in reserve after %d syncs", r.Room(), syncs)
	}
}
