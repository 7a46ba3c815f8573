package api

import (
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/actions"
)

// A follower forwards only Curve's actions of the plain port, however a request names its action.
func TestPlainPortOpensOnlyCurvesActions(t *testing.T) {
	t.Parallel()
	leader, follower := &member{}, &member{}
	leader.lead(made)
	address, forwarded := startServer(t, leader, time.Minute)
	follower.follow(address)
	service := (&Server{Metadata: follower}).service(nil)
	defer service.peers.CloseIdleConnections()
	send := func(target, moreQuery string) string {
		r := httptest.NewRequest(http.MethodGet, target, nil)
		r.Header.Set(headerPlainPort, "true")
		r.Header.Set(headerQuery, moreQuery)
		return body(t, do(service.routes(), r))
	}

	for _, refused := range [][2]string{
		{servicePath + "?Version=1.5&Action=GetBackup"},
		{servicePath + "?Version=1.5&Action=RemoveServer&ID=m2"},
		{servicePath + "?Version=1.5&Action=Get%42ackup"},
		{servicePath + "/GetBackup"},
		{restPath + "GetBackup"},
		{listing + "&Action=GetBackup"},
		{listing, "Action=GetBackup"},
	} {
		expect(t, send(refused[0], refused[1]), client.InvalidUser, "plain port")
	}
	if n := forwarded.Load(); n > 0 {
		t.Errorf("%d refused requests have reached the leader", n)
	}

	expect(t, send(makeDir, ""), client.OK, "")
}

func TestPlainPortActionsAreInTheManual(t *testing.T) {
	t.Parallel()
	manual, err := os.ReadFile("../docs/install/balancer.md")
	if err != nil {
		t.Fatal(err)
	}

	for _, name := range plainPortActions {
		_, known := actions.Lookup(name)
		if listed := strings.Contains(string(manual), "`"+name+"`"); !known || !listed {
			t.Errorf("%s: an action: %t; in the manual: %t", name, known, listed)
		}
	}
}
