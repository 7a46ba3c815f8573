package api

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/fsm"
)

// membership is a fake cluster membership that starts with s1, s2 and s3, where s3 is down. It
// rejects only impossible changes; package cluster enforces the real rules.
type membership struct{ members []cluster.Member }

func newMembership() *membership {
	m := new(membership)
	for i := range 3 {
		m.add(fmt.Sprint("s", i+1), fmt.Sprint("h", i+1, ":5565"))
		m.members[i].Voter = true
	}
	m.members[0].Leader = true
	m.members[0].Health = &cluster.Health{Applied: 7, Version: "1.0"}
	m.members[1].Health = &cluster.Health{Applied: 5, Version: "1.0", Silent: time.Millisecond}
	return m
}

func (m *membership) add(id, raft string) {
	m.members = append(m.members, cluster.Member{Server: cluster.Server{ID: id, API: "api of " + id, Raft: raft}})
}

func (m *membership) Members(context.Context) []cluster.Member { return m.members }

var errRefused = &fsm.Error{Kind: fsm.BadStatus, Detail: "refused by package cluster"}

func (m *membership) find(id string) int {
	return slices.IndexFunc(m.members, func(m cluster.Member) bool { return m.ID == id })
}

func (m *membership) Join(_ context.Context, s cluster.Server) error {
	if s.Raft == "nowhere:1" {
		return errRefused
	}
	if i := m.find(s.ID); i >= 0 {
		return &fsm.Error{Kind: fsm.Exists, Detail: "refused by package cluster"}
	}
	m.add(s.ID, s.Raft)
	m.members[len(m.members)-1].Health = &cluster.Health{Applied: 1, Version: "1.1", Silent: time.Minute}
	return nil
}

func (m *membership) Remove(_ context.Context, id string, dead bool) error {
	if i := m.find(id); i >= 0 && dead != (m.members[i].Health == nil) {
		return errRefused
	}
	m.members = slices.DeleteFunc(m.members, func(m cluster.Member) bool { return m.ID == id })
	return nil
}

func (m *membership) Transfer(_ context.Context, id string) error {
	if id != "" && m.find(id) < 0 {
		return errRefused
	}
	for i := range m.members {
		m.members[i].Leader = m.members[i].ID == id || id == "" && i == 1
	}
	return nil
}

// A voter that has just returned answers heartbeats before Raft sends it entries again.
func TestVoterCountsOnlyOnceItHasCaughtUp(t *testing.T) {
	t.Parallel()
	for catchingUp, want := range map[bool]string{false: `"MayFail":1`, true: `"MayFail":0`} {
		w := newWorld(t, func(*fsm.Settings) {})
		returned := &w.Membership.(*membership).members[2]
		returned.Health, returned.CatchingUp = &cluster.Health{Applied: 1, Version: "1.0"}, catchingUp

		reply := do((&Server{Metadata: w}).Handler(), httptest.NewRequest(http.MethodGet, restPath+"ListServers", nil))
		expect(t, body(t, reply), client.OK, want)
	}
}
