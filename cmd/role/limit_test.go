package role

import (
	"context"
	"testing"

	"github.com/localsnap/localsnap/api/client"
)

// Setting or removing a rate limit soon affects clients that have the volume open.
func TestLimitsReachWriters(t *testing.T) {
	virtual(t, func(t *testing.T) {
		v := startViews(t)
		v.create("/limited", 1)
		v.create("/free", 1)
		v.attach("/limited")
		v.attach("/free")
		canceled, cancel := context.WithCancel(v.ctx)
		cancel()
		// paces counts the requests that a volume's clients can make without waiting. With a canceled
		// context, Pace fails instead of waiting.
		paces := func(path string) int {
			w := v.volumes[path].writer
			for n := range 100 {
				if w.Pace(canceled, 0) != nil {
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
		if n := paces("/free"); n != 100 {
			t.Errorf("a volume without a limit waits after %d requests", n)
		}
		limit(0)
		v.await("the limit to end", func() bool { return paces("/limited") == 100 })
	})
}
