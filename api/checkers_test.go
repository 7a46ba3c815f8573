package api

import (
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/chunkserver/inventory"

	"github.com/localsnap/localsnap/fsm"
)

func TestServerReportsThePeersThatABalancerOmits(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t, fsm.Format)
		uncheckedAfter := func(checked ...int) string {
			balancer := []net.Conn{c.connect(0), c.connect(1), c.connect(2)}
			for range checkPause/time.Second + 1 {
				for _, server := range checked {
					c.checkHealth(balancer[server])
				}
				pass(time.Second)
			}
			if len(checked) == 0 {
				balancer[1] = c.connect(1) // the server has closed the unused connection
			}
			return c.askHeader(balancer[1], "/healthz", inventory.HeaderUnchecked, stamped("a")...)
		}

		for _, step := range []struct {
			checked []int
			want    string
		}{
			{nil, ""}, // nginx has no health checks
			{[]int{0, 1}, c.addresses[2]},
			{[]int{0, 1, 2}, ""},
			{[]int{1}, c.addresses[0] + " " + c.addresses[2]},
		} {
			if got := uncheckedAfter(step.checked...); got != step.want {
				t.Errorf("after checks of %v, the unchecked servers are %q, want %q", step.checked, got, step.want)
			}
		}

		c.cut(1, 2)
		if got := uncheckedAfter(1); got != c.addresses[0] {
			t.Errorf("with an unreachable peer, the unchecked servers are %q", got)
		}
	})
}

// The servers of a trio accept each other's calls.
func (trioMember) Credential() string                            { return "of a member" }
func (trioMember) CheckCredential(context.Context, string) error { return nil }
