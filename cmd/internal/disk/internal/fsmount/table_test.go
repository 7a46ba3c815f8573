package fsmount

import (
	"testing"

	"github.com/moby/sys/mountinfo"
)

// An unmount by path would remove the covering mount instead of the disk's own.
func TestCovering(t *testing.T) {
	root := &mountinfo.Info{ID: 1, Mountpoint: "/"}
	disk := &mountinfo.Info{ID: 2, Parent: root.ID, Mountpoint: "/srv/db"}

	for _, c := range []struct {
		other  mountinfo.Info
		covers bool
	}{
		{mountinfo.Info{ID: 3, Parent: disk.ID, Mountpoint: "/srv/db"}, true},
		{mountinfo.Info{ID: 3, Parent: root.ID, Mountpoint: "/srv"}, true},
		{mountinfo.Info{ID: 3, Parent: disk.ID, Mountpoint: "/srv/db/log"}, false},
		{mountinfo.Info{ID: 3, Parent: root.ID, Mountpoint: "/srv/d"}, false},
	} {
		table := Table{root, disk, &c.other}
		if covers := table.Covering(disk) == &c.other; covers != c.covers {
			t.Errorf("a mount at %s covers the disk: %v, want %v", c.other.Mountpoint, covers, c.covers)
		}
	}
}
