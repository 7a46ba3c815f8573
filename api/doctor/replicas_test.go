package doctor

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/api/client"
)

// twoMachines returns the evidence of a healthy cluster with two replicas on two chunkservers.
func twoMachines() *Evidence {
	e := healthy()
	e.Now = time.Date(2026, 1, 2, 4, 0, 0, 0, time.UTC)
	e.Fleet.Chunkservers = e.Fleet.Chunkservers[:2]
	for i := range e.Pool.Copysets {
		set := &e.Pool.Copysets[i]
		set.Replicas, set.Primary, set.Members = 2, 1, set.Members[:2]
	}
	return e
}

// stale takes chunkserver 2 out of all copysets, an hour ago.
func (e *Evidence) stale() {
	for i := range e.Pool.Copysets {
		set := &e.Pool.Copysets[i]
		set.Members[1].State, set.Fallback, set.StaleSince = client.MemberOut, []uint64{2}, uint64(e.Now.Add(-time.Hour).UnixMicro())
	}
}

func TestFewerReplicas(t *testing.T) {
	t.Parallel()
	const start = "systemctl start localsnap-chunkserver; on c2: find why it stopped: journalctl -u localsnap-chunkserver"
	for name, tc := range map[string]struct {
		plant func(*Evidence)
		want  []string // what, why and advice of the last finding
	}{
		"healthy": {plant: func(*Evidence) {}},
		"one machine is down": {
			func(e *Evidence) { e.stale(); e.Fleet.Chunkservers[1].Connected = false },
			[]string{
				"chunkserver 2 (c2) is down",
				"Writes since 2026-01-02 03:00:00 UTC (1h0m0s ago) are on one drive only, and are lost if it fails.",
				"on c2: " + start + "   (if it is permanently lost: start another chunkserver to take over its replicas: localsnap chunkserver serve --help)",
			},
		},
		"the stale machine returns first": {
			func(e *Evidence) { e.stale(); e.Fleet.Chunkservers[0].Connected = false },
			[]string{
				"100% of the data has current replicas only on chunkserver 1 (c1)",
				"I/O waits. The other replicas have been stale since 2026-01-02 03:00:00 UTC (1h0m0s ago), and continuing from them loses all later writes.",
				"on c1: " + strings.ReplaceAll(start, "c2", "c1") + "   (if it is permanently lost: localsnap copyset accept-loss 1)",
			},
		},
		"the only replica is down": {
			func(e *Evidence) {
				for i := range e.Pool.Copysets {
					set := &e.Pool.Copysets[i]
					set.Replicas, set.Primary, set.Members = 1, uint64(1+i%2), set.Members[i%2:][:1]
				}
				e.Fleet.Chunkservers[1].Connected = false
			},
			[]string{
				"50% of the data has current replicas only on chunkserver 2 (c2)",
				"I/O waits, and there is no other replica. Recreating the replicas as empty ones damages every volume that has data in them.",
				"on c2: " + start + "   (if it is permanently lost: localsnap copyset recreate 2)",
			},
		},
		"a disk is slow": {
			func(e *Evidence) {
				e.Fleet.Chunkservers[1].Latency, e.Fleet.Chunkservers[1].UsualLatency = 100_000, 1500
			},
			[]string{
				"chunkserver 2 (c2) is slow: 100.0 ms per sync, other drives 1.5 ms",
				"It is not chosen as a primary, and writes wait for it while it is in sync.",
				"on c2: watch its load: iostat -x 1; on c2: check the drive: smartctl -a DEVICE   " +
					"(to replace it: start another chunkserver: localsnap chunkserver serve --help; localsnap chunkserver drain 2)",
			},
		},
	} {
		e := twoMachines()
		tc.plant(e)
		var got []string
		found := Judge(e)
		for _, f := range found {
			got = []string{f.What, f.Why, f.Do}
		}
		if diff := cmp.Diff(tc.want, got); diff != "" {
			t.Errorf("%s (-want +got):\n%s\nall findings: %s", name, diff, fmt.Sprint(found))
		}
	}
}
