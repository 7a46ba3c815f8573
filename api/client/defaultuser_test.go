package client

import (
	"errors"
	"fmt"
	"slices"
	"testing"
)

func callerIs(user string, admin bool) answer {
	return answer{200, fmt.Sprintf(`{"Code":"0","Message":"Exec success.","User":%q,"Admin":%t}`, user, admin)}
}

// sent returns the action and one parameter of each request, as ACTION:VALUE.
func (p *peer) sent(parameter string) (requests []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, r := range p.requests {
		requests = append(requests, r.FormValue("Action")+":"+r.FormValue(parameter))
	}
	return requests
}

func TestDefaultUser(t *testing.T) {
	t.Parallel()
	ann := callerIs("ann", false)
	for name, test := range map[string]struct {
		token   string
		caller  answer
		request any
		want    []string
	}{
		"a user's token":   {"secret", ann, FlattenRequest{}, []string{"GetCaller:", "Do:ann", "Do:ann"}},
		"a given user":     {"secret", ann, FlattenRequest{User: "bob"}, []string{"Do:bob", "Do:bob"}},
		"no token":         {"", ann, FlattenRequest{}, []string{"Do:", "Do:"}},
		"an administrator": {"secret", callerIs("ops", true), FlattenRequest{}, []string{"GetCaller:", "Do:", "Do:"}},
		"root":             {"secret", callerIs("root", false), FlattenRequest{}, []string{"GetCaller:", "Do:", "Do:"}},
		"snapshot filter":  {"secret", ann, SnapshotListRequest{}, []string{"Do:", "Do:"}},
		"task filter":      {"secret", ann, CloneTaskListRequest{}, []string{"Do:", "Do:"}},
		"ranking":          {"secret", ann, RankingRequest{}, []string{"Do:", "Do:"}},
		"no such field":    {"secret", ann, ListTokensRequest{}, []string{"Do:", "Do:"}},
	} {
		p := newPeer(t, test.caller, done)
		c := newClient(t, p.URL)
		c.Token = test.token
		for range 2 {
			must(t, c.do(t.Context(), "Do", test.request, new(Reply)))
		}
		if got := p.sent("User"); !slices.Equal(got, test.want) {
			t.Errorf("%s: the client sent %v, want %v", name, got, test.want)
		}
	}
}

func TestDefaultUserFollowsTheToken(t *testing.T) {
	t.Parallel()
	p := newPeer(t, callerIs("ann", false), done, callerIs("bob", false), done)
	c := newClient(t, p.URL)
	for _, c.Token = range []string{"first", "second"} {
		must(t, c.Flatten(t.Context(), FlattenRequest{File: "/v"}))
	}

	if got, want := p.sent("User"), []string{"GetCaller:", "Flatten:ann", "GetCaller:", "Flatten:bob"}; !slices.Equal(got, want) {
		t.Errorf("the client sent %v, want %v", got, want)
	}
}

func TestUnknownUserSendsNoChange(t *testing.T) {
	t.Parallel()
	p := newPeer(t, answer{500, `{"Code":"-7","Message":"Invalid user."}`})
	c := newClient(t, p.URL)
	c.Token = "revoked"

	err := c.DeleteFile(t.Context(), DeleteFileRequest{File: "/v"})
	if !Refused(err, InvalidUser) || errors.Is(err, ErrUnknownOutcome) || p.asked() != 1 {
		t.Errorf("%v after the requests %v", err, p.sent("User"))
	}
}
