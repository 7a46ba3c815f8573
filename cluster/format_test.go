package cluster

import (
	"bytes"
	"context"
	"errors"
	"testing"

	"github.com/google/uuid"
	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/fsm"
)

// One older member keeps newer fields out of the log. Once it is upgraded, older servers cannot
// join.
func TestFormatIsThatOfTheOldestMember(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := newTrio(t)
		c.config[1].format = fsm.Format - 1
		c.startAll()
		cluster := c.identify()
		// This command is of the newest format, so an older member could not decode it.
		newer := fsm.SetSourceDeleted{}
		logsNewCommand := func() bool {
			var entry raft.Log
			_ = c.ask(func(ctx context.Context, leader *Node) error { // the state refuses the command, but only once it is logged
				_, err := leader.Apply(ctx, newer)
				return errors.Join(err, leader.disk.GetLog(leader.raft.LastIndex(), &entry))
			})
			if entry.Index == 0 {
				t.Fatal("no leader has read its log")
			}
			return bytes.Equal(entry.Data, fsm.Encode(newer, fsm.Format)) || bytes.Equal(entry.Data, fsm.Encode(newer, fsm.Format-1))
		}
		c.until("all to be asked", func() bool { return len(c.node[c.leader()].roster().Directories) == 3 })
		if logsNewCommand() {
			t.Error("a newer command is logged beside an older member")
		}
		c.stop(1)
		if logsNewCommand() {
			t.Error("a newer command is logged, although the older member may come back as it was")
		}

		c.config[1].format = fsm.Format
		c.start(1)
		c.until("the upgrade", func() bool { return c.node[c.leader()].format() == fsm.Format })
		if !logsNewCommand() {
			t.Error("the command is still refused after the upgrade")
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
