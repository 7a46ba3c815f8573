package api

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/client"
)

// Each request succeeds, but may not do what its sender means. It goes through a follower, and is then repeated with its key.
func TestWarningsAboutWrongInput(t *testing.T) {
	const snapshot = `"File":"/gold","Name":"v1"`
	for _, c := range []struct{ token, action, body, want string }{
		{"ann", "UnshareSnapshot", snapshot, ""},
		{"ann", "UnshareSnapshot", snapshot + `,"With":["web"]`, ""},
		{"ann", "UnshareSnapshot", snapshot + `,"With":["wbe"]`, `/gold@v1: it was not shared with "wbe", and is still shared with "web"`},
		{"ann", "UnshareSnapshot", snapshot + `,"With":["db,ci"]`, `; a comma or a space is part of the user's name in "db,ci"`},
		{"ann", "DeleteFile", `"File":"/other"`, ""},

		{"ann", "ShareSnapshot", snapshot + `,"With":["db,web"]`, `/gold@v1: a comma or a space is part of the user's name in "db,web"`},
		{"ann", "ShareSnapshot", snapshot + `,"With":["db web"]`, `name in "db web"`},
		{"ann", "ShareSnapshot", snapshot + `,"With":["Web"]`, ""}, // an owner may not learn which users exist
		{"boss", "ShareSnapshot", snapshot + `,"User":"ann","With":["Web","web"]`, `/gold@v1: "Web" has no token`},
		{"boss", "ShareSnapshot", snapshot + `,"User":"ann","With":["web"]`, ""},
		{"boss", "DisableUser", `"For":"Web"`, `"Web" has no token`},
		{"boss", "EnableUser", `"For":"Web"`, `"Web" has no token`},
		{"boss", "DisableUser", `"For":"web"`, ""},
	} {
		t.Run(c.action, func(t *testing.T) {
			w := newTokenWorld(t)
			w.expect("boss", "CreateToken&For=ann&Data=1&Hash="+hashOfSecret("ann"), succeeds)
			w.expect("boss", "CreateToken&For=web&Hash="+hashOfSecret("web"), succeeds)
			for _, request := range []string{"CreateFile&File=/gold&Size=1", "CreateFile&File=/other&Size=1", "CreateSnapshot&File=/gold&Name=v1", "ShareSnapshot&File=/gold&Name=v1&With.1=web"} {
				w.expect("ann", request+"&User=ann", succeeds)
			}

			h := followerOf(t, w.service.routes())
			for range 2 {
				r := withHeader(post(c.action, "{"+c.body+"}"), "Authorization", bearer+c.token)
				var reply client.Reply
				if err := json.Unmarshal([]byte(body(t, do(h, withHeader(r, "Idempotency-Key", "k")))), &reply); err != nil {
					t.Fatal(err)
				}

				warnsAsWanted := strings.Contains(reply.Warnings, c.want) && (c.want != "" || reply.Warnings == "")
				if reply.Code != client.OK || !warnsAsWanted {
					t.Errorf("%s %s as %s: %+v, want the warning %q", c.action, c.body, c.token, reply, c.want)
				}
			}
		})
	}
}
