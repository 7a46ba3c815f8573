package doctor

import (
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/client"
)

// Capacity is limited by the smaller disks, because a disk holds at most one replica of a chunk.
func TestCapacity(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		disks []uint64
		want  uint64 // 0: not known
	}{
		{[]uint64{10, 10}, 0},
		{[]uint64{10, 10, 10}, 10},
		{[]uint64{10, 100, 100}, 10},
		{[]uint64{10, 10, 10, 10}, 13},
		{[]uint64{10, 10, 10, 100}, 15},
		{[]uint64{100, 10, 100, 10}, 20},
		{[]uint64{10, 0, 10, 10}, 0}, // one has not reported its size yet
	} {
		var fleet []client.Chunkserver
		for _, size := range tt.disks {
			fleet = append(fleet, client.Chunkserver{Connected: true, Used: size / 10, Free: size - size/10})
		}
		fleet = append(fleet, client.Chunkserver{Connected: true, Draining: true, Free: 1000}, client.Chunkserver{}) // one leaves, one has left
		if got, known := capacity(fleet, 3); got != tt.want || known != (tt.want > 0) {
			t.Errorf("disks of %v hold %d, %v; want %d", tt.disks, got, known, tt.want)
		}
	}
}

// A machine with several drives still holds only one replica of a chunk, while there are enough machines.
func TestCapacityCountsMachines(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		hosts string // of drives of 30 bytes each
		want  uint64
	}{{"abbcc", 30}, {"aabbcc", 60}, {"abccc", 30}, {"abcdd", 45}, {"abbbbb", 30}, {"aaabbb", 60}, {"aaaa", 40}} {
		var fleet []client.Chunkserver
		for _, host := range tt.hosts {
			fleet = append(fleet, client.Chunkserver{Connected: true, Host: string(host), Free: 30})
		}
		if got, _ := capacity(fleet, 3); got != tt.want {
			t.Errorf("drives on %s hold %d, want %d", tt.hosts, got, tt.want)
		}
	}
}

// A replica that the leader keeps out for lack of space is no fault of its drive or network.
func TestDelayedResyncIsExplained(t *testing.T) {
	t.Parallel()
	for delay, want := range map[client.ResyncDelay]string{
		client.DelaySpace:  "for another 40s, because that has lately run out of space. wait for the resync to begin",
		client.DelayMargin: "because the data would reach its margin. delete unneeded snapshots and volumes",
	} {
		e := onNodes(systemd)
		c := &e.Fleet.Chunkservers[2]
		c.ResyncDelay, c.ResyncIn = delay, 40_000_000
		e.Pool.Copysets[0].Members[2].State = client.MemberOut
		f := Judge(e)[0]
		if text := f.Why + " " + f.Do; !strings.Contains(text, want) || strings.Contains(text, "network") {
			t.Errorf("%s: %s", delay, text)
		}
	}
}
