package overview

import (
	"encoding/json"
	"net/http"
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/api/inprocess"
)

// The list of nodes would have said why a server is unreachable. Without it, doctor must not blame that server.
func TestCollectionFailsHalfWay(t *testing.T) {
	c := client.New("leader")
	c.HTTP.Transport = inprocess.Transport{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		reply := client.ServersReply{Reply: client.Reply{Message: "any"}, Servers: []client.Server{{ID: "m3"}}}
		if r.URL.Query().Get("Action") == "ListNodes" {
			reply.Code = client.InvalidUser
			w.WriteHeader(reply.Code.HTTPStatus())
		}
		json.NewEncoder(w).Encode(reply)
	})}
	found := doctor.Judge(Ask(t.Context(), c))
	if len(found) != 1 || found[0].Check != "leader" {
		t.Errorf("doctor finds %+v", found)
	}
}
