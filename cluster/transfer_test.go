package cluster

import (
	"context"
	"errors"
	"net"
	"testing"
	"time"
)

// A member has just returned, and the leader's replication to it sleeps for ten seconds at a time.
func TestTransferToReturnedMember(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := startTrio(t)
		leader := c.node[c.leader()]
		returned := (c.leader() + 1) % 3
		c.stop(returned)
		c.put(1, "missed")
		time.Sleep(12 * time.Second)
		c.start(returned)
		for range 2 {
			refused(t, leader.Transfer(t.Context(), c.config[returned].ID), "must catch up first")
			if _, err := leader.Apply(t.Context(), register(1, "served")); err != nil {
				t.Errorf("a write after the refusal: %v", err)
			}
		}
		began := time.Now()
		leader.Yield()
		if next := c.leader(); next != (returned+1)%3 || time.Since(began) > leader.config.Timeout {
			t.Errorf("%s leads %v after the leader has yielded", c.config[next].ID, time.Since(began))
		}
	})
}

// stallingConn holds back a TimeoutNow request until stalled ends, whatever its deadline.
type stallingConn struct {
	net.Conn
	stalled context.Context
	greeted bool
}

func (c *stallingConn) Write(p []byte) (int, error) {
	if c.greeted && kindOf(p) == kindTimeoutNow {
		<-c.stalled.Done()
		return 0, c.stalled.Err()
	}
	c.greeted = true
	return c.Conn.Write(p)
}

// startStalledTransfer starts a cluster whose leader reports a transfer until the test calls end.
func startStalledTransfer(t *testing.T) (c *trio, leader int, end context.CancelFunc) {
	stalled, end := context.WithCancel(t.Context())
	c = newTrio(t)
	for i := range c.config {
		dial := c.config[i].Dial
		c.config[i].Dial = func(ctx context.Context, to string) (net.Conn, error) {
			conn, err := dial(ctx, to)
			if err != nil {
				return nil, err
			}
			return &stallingConn{Conn: conn, stalled: stalled}, nil
		}
	}
	c.startAll()
	leader = c.leader()
	if err := c.node[leader].Transfer(t.Context(), ""); !errors.Is(err, ErrUnknown) {
		t.Fatalf("a transfer without TimeoutNow: %v", err)
	}
	return c, leader, end
}

// The leader's work begins although the first barrier of its term meets a transfer.
func TestLeadOutlastsFailedTransfer(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c, leader, end := startStalledTransfer(t)
		ctx, cancel := context.WithCancel(t.Context())
		d := startDuty(ctx, t, c.node[leader])
		time.AfterFunc(time.Second, end)
		recv(t, d.terms)
		cancel()
		d.wait()
	})
}

func TestEndlessTransferRestartsMember(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c, leader, end := startStalledTransfer(t)
		n, began := c.node[leader], time.Now()
		if _, err := n.Apply(t.Context(), register(1, "rejected")); !errors.Is(err, ErrNotLeader) {
			t.Errorf("a write during the transfer: %v", err)
		}
		if err := recv(t, n.Failed()); !errors.Is(err, ErrRestart) || time.Since(began) > 10*time.Second {
			t.Errorf("after %v the member fails with %v", time.Since(began), err)
		}
		end()
		c.stop(leader)
		c.start(leader)
		c.put(1, "served")
		c.settled()
	})
}
