package doctor

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
)

func TestTokenNotice(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		lifetime, left int // days
		want           string
	}{{90, 15, ""}, {90, 13, "expires soon"}, {8, 5, ""}, {8, 3, "expires soon"}, {90, -1, "has expired"}} {
		e := onNodes(systemd)
		e.Now = time.Now()
		end := e.Now.AddDate(0, 0, c.left)
		e.Watch = &client.WatchReply{Tokens: []client.Token{{Hash: "3f9a", User: "k8s", Time: uint64(end.AddDate(0, 0, -c.lifetime).UnixMicro()), Expires: uint64(end.UnixMicro())}}}
		var got string
		for _, f := range Judge(e) {
			if f.Check == "tokens" {
				got = strings.TrimPrefix(f.Title, "token 3f9a of user k8s ")
			}
		}
		if got != c.want {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}

func TestManagersTokenStandsForItsIssuedOnes(t *testing.T) {
	t.Parallel()
	e := onNodes(systemd)
	e.Now = time.Now()
	manager := client.Token{
		Hash: "3f9a", User: "cloud", ForUsers: "t-*", Data: true,
		Time: uint64(e.Now.AddDate(0, 0, -80).UnixMicro()), Expires: uint64(e.Now.AddDate(0, 0, 10).UnixMicro()),
	}
	tenant := func(hash, issuer string) client.Token {
		return client.Token{Hash: hash, User: "t-" + hash, Issuer: issuer, Time: manager.Time, Expires: manager.Expires}
	}
	e.Watch = &client.WatchReply{Tokens: []client.Token{manager, tenant("a", "3f9a"), tenant("b", "3f9a"), tenant("c", "dead"), tenant("d", "dead")}}

	findings := slices.DeleteFunc(Judge(e), func(f Finding) bool { return f.Check != "tokens" })
	if len(findings) != 2 || !strings.Contains(findings[0].Title, "of user cloud") || !strings.Contains(findings[1].Title, "token dead has issued") {
		t.Fatalf("the findings are %+v", findings)
	}
	for _, want := range []string{"localsnap token create cloud --expires 90d --for-users='t-*' --data", "localsnap token revoke 3f9a --keep-issued"} {
		if advice := fmt.Sprint(findings[0].Actions); !strings.Contains(advice, want) {
			t.Errorf("the advice %s lacks %q", advice, want)
		}
	}
}
