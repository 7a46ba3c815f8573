package doctor

import (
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
