package cluster

import (
	"context"
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/fsm"
)

// One older member keeps newer commands out of the log. Once it is upgraded, older servers cannot
// join.
func TestFormatIsThatOfTheOldestMember(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := newTrio(t)
		c.config[1].format = fsm.Format - 1
		c.startAll()
		cluster := c.identify()
		verify := func() error {
			return c.ask(func(ctx context.Context, leader *Node) error {
				_, err := leader.Apply(ctx, fsm.VerifyVolumes{})
				return err
			})
		}
		c.until("all to be asked", func() bool { return len(c.node[c.leader()].roster().Directories) == 3 })
		refused(t, verify(), "every metadata server")
		c.stop(1)
		refused(t, verify(), "every metadata server") // it may come back as it was

		c.config[1].format = fsm.Format
		c.start(1)
		c.until("the upgrade", func() bool { return c.node[c.leader()].format() == fsm.Format })
		if err := verify(); err != nil {
			t.Error(err)
		}
		old := c.add("d", []Server{server("d")})
		c.config[old].format = fsm.Format - 1
		c.config[old].Join = func() (uuid.UUID, error) { return cluster, nil }
		c.start(old)
		err := c.ask(func(ctx context.Context, leader *Node) error { return leader.Join(ctx, server("d")) })
		refused(t, err, "current version")
	})
}

// A rolling upgrade does not keep a member from becoming ready.
func TestAwaitFormatDuringUpgrade(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := newTrio(t)
		c.config[1].format = fsm.Format - 1
		c.startAll()
		await := func(when string, delayed func(error)) {
			ctx, cancel := context.WithTimeout(t.Context(), patience)
			defer cancel()
			if c.node[0].AwaitFormat(ctx, delayed); ctx.Err() != nil {
				t.Fatalf("%s: AwaitFormat did not return", when)
			}
		}
		await("with an older member", func(error) {})
		c.stop(1)
		c.stop(0)
		c.start(0)
		await("after a restart with a member down", func(reason error) { t.Errorf("an existing cluster is delayed: %v", reason) })
	})
}
