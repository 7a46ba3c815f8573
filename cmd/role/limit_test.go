package role

import (
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
)

// Setting or removing a rate limit soon affects clients that have the volume open.
func TestLimitsReachWriters(t *testing.T) {
	skipIfShort(t)
	t.Parallel()
	v := startViews(t)
	v.create("/limited", 1)
	v.create("/free", 1)
	v.attach("/limited")
	v.attach("/free")
	// paces counts the requests that a volume's clients can make without waiting.
	paces := func(path string) int {
		w := v.volumes[path].writer
		for n := range 100 {
			began := time.Now()
			v.must(w.Pace(v.ctx, 0), "wait for the limit of %s", path)
			if time.Since(began) > 50*time.Millisecond {
				return n
			}
		}
		return 100
	}
	limit := func(iops uint64) {
		v.must(v.users.LimitFile(v.ctx, client.LimitFileRequest{User: "ann", File: "/limited", Limit: client.Limit{IOPS: iops}}), "limit")
	}
	limit(10)
	v.await("the limit to be kept", func() bool { return paces("/limited") < 20 })
	v.await("a volume without a limit to go on", func() bool { return paces("/free") == 100 })
	limit(0)
	v.await("the limit to end", func() bool { return paces("/limited") == 100 })
}
