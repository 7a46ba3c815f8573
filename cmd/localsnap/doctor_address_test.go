package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/node/balancer"
)

func TestDoctorOutwaitsOnlyAMoveOfTheAddress(t *testing.T) {
	t.Parallel()
	const s = time.Second
	heldBy := func(name string, moving bool) *client.ClusterAddress {
		return &client.ClusterAddress{Nodes: []client.Balancer{{Name: name, Holds: true, Moving: moving}}}
	}

	for name, c := range map[string]struct {
		silentUntil time.Duration
		later       *client.ClusterAddress // nil if the leader does not reply
		fails       bool
		within      time.Duration
	}{
		"a firewall":                {time.Hour, heldBy("m1", false), true, 8 * s},
		"the holder loses power":    {4 * s, heldBy("m1", false), false, 6 * s},
		"the holder drains":         {17 * s, heldBy("m1", true), false, 19 * s},
		"another node has taken it": {8 * s, heldBy("m2", false), false, 10 * s},
		"the leader fails too":      {8 * s, nil, false, 10 * s},
		"a drain that never ends":   {time.Hour, heldBy("m1", true), true, 23 * s},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			try := func(context.Context) error {
				if time.Since(began) >= c.silentUntil {
					return nil
				}
				time.Sleep(balancer.TryTimeout)
				return errors.New("nothing answers")
			}
			look := func(context.Context) (*client.ClusterAddress, error) {
				if c.later == nil {
					return nil, errors.New("no leader")
				}
				return c.later, nil
			}

			err := tryAcrossMoves(t.Context(), heldBy("m1", false), try, look)
			if took := time.Since(began); (err != nil) != c.fails || took > c.within {
				t.Errorf("%s: %v after %v", name, err, took)
			}
		})
	}
}

func TestSetNeedsARequestFromAnotherNode(t *testing.T) {
	t.Parallel()
	var unknown client.AddressTries
	reaches, silent := client.AddressTries{Tries: true, Reaches: true}, client.AddressTries{Tries: true, Failure: "nothing answers"}
	foreign := client.AddressTries{Tries: true, Reaches: true, Failure: "a foreign machine answers", Foreign: true}

	for _, c := range []struct {
		m2, m3 client.AddressTries
		want   string
	}{
		{unknown, unknown, "<nil>"},
		{reaches, silent, "<nil>"},
		{unknown, silent, "m3 cannot use 10.0.0.50: nothing answers"},
		{client.AddressTries{Tries: true}, unknown, "m2 cannot use 10.0.0.50: it has not tried yet"},
		{reaches, foreign, "choose a free address"},
	} {
		nodes := []client.Balancer{{Name: "m1", Holds: true}, {Name: "m2", Tried: c.m2}, {Name: "m3", Tried: c.m3}}
		if err := checkReached(&client.ClusterAddress{Address: "10.0.0.50", Nodes: nodes}); !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("got %v, want %s", err, c.want)
		}
	}
}
