package nemesis

import (
	"bytes"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// TestHungDriveIsReplaced makes drives hang while their chunkservers keep sending heartbeats.
func TestHungDriveIsReplaced(t *testing.T) {
	needLong(t)
	const replaceAfter = 15 * time.Second

	t.Run("member", func(t *testing.T) {
		f, d := startDelayed(t, layout{gateways: 1, replaceAfter: replaceAfter}, 0)
		hung := f.chunkservers[0]
		hung.signal(hangNow)

		took := f.awaitRebuildWithout(func() { f.writeFor(d, 200*time.Millisecond) }, hung)
		if took < replaceAfter {
			t.Errorf("the replicas were replaced after only %v", took)
		}
	})

	// The target of a rebuild hangs at the first data that it receives, while no client writes.
	t.Run("idle target", func(t *testing.T) {
		f, d := startDelayed(t, layout{gateways: 1, replaceAfter: replaceAfter}, 0)
		data := bytes.Repeat([]byte("data"), 1<<17)
		for off := uint64(0); off < d.size; off += 16 << 20 {
			must(t, d.writeAt(data, off))
		}

		dead, hung := f.chunkservers[0], f.chunkservers[1]
		hung.signal(hangAtLargeWrite)
		dead.kill()
		f.awaitRebuildWithout(func() {}, dead, hung)

		read := make([]byte, len(data))
		for off := uint64(0); off < d.size; off += 16 << 20 {
			must(t, d.readAt(read, off))
			if !bytes.Equal(read, data) {
				t.Fatalf("the data at %d has changed", off)
			}
		}
	})
}

// awaitRebuildWithout repeats work until all replicas are in sync on other chunkservers than the failed ones. It
// returns the time that this took.
func (f *fleet) awaitRebuildWithout(work func(), failed ...*process) time.Duration {
	var ids []uint64
	for _, c := range failed {
		ids = append(ids, f.idOf(c))
	}
	isMissing := func(m client.CopysetMember) bool {
		return m.State != client.MemberInSync || slices.Contains(ids, m.Chunkserver)
	}
	isDegraded := func(set client.Copyset) bool { return slices.ContainsFunc(set.Members, isMissing) }

	began := time.Now()
	polltest.AwaitWithin(f.t, 2*time.Minute, "the rebuild on other drives", func() bool {
		work()
		return !slices.ContainsFunc(f.copysets(), isDegraded)
	})
	took := time.Since(began)

	f.t.Logf("all replicas are in sync after %v", took.Round(time.Second))
	if log := f.serverLogs(); !strings.Contains(log, "has lagged for too long") {
		f.t.Errorf("the leader did not log the reason:\n%s", log)
	}
	return took
}
