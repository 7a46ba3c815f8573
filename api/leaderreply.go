package api

import (
	"encoding/json"
	"errors"
	"io"
	"net/http"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/apierror"
	"github.com/localsnap/localsnap/api/retry"
	"github.com/localsnap/localsnap/cluster"
)

// maxHeldReply is how many bytes of the leader's reply a follower reads before it relays any. If the leader fails
// within them, the client has seen nothing, and the follower can repeat the request. The limit bounds the memory.
const maxHeldReply = 1 << 20

// A leaderReply is the reply to a forwarded request.
type leaderReply struct {
	*http.Response
	held []byte // the part of the body that has been read
}

// fetchReply sends a request, and reads up to maxHeldReply bytes of the reply. The caller must close the body.
func fetchReply(peers *http.Client, request *http.Request) (leaderReply, error) {
	response, err := peers.Do(request)
	if err != nil {
		return leaderReply{}, err
	}

	held, err := io.ReadAll(io.LimitReader(response.Body, maxHeldReply))
	if err != nil {
		return leaderReply{}, errors.Join(err, response.Body.Close())
	}
	return leaderReply{response, held}, nil
}

// continues reports whether a part of the body may still be unread.
func (r leaderReply) continues() bool { return len(r.held) == maxHeldReply }

// failure returns nil if the leader has decided the request, also against the client. Otherwise it returns one of
// the errors of forward.
func (r leaderReply) failure() error {
	if r.StatusCode == http.StatusMisdirectedRequest {
		return cluster.ErrNotLeader
	}
	if r.StatusCode < http.StatusInternalServerError || r.Header.Get(headerOutdated) != "" {
		return nil
	}

	var head client.Reply
	if json.Unmarshal(r.held, &head) != nil || head.Code != client.Stopped || head.Suspended {
		return nil
	}
	stopped := apierror.New(client.Stopped, "%s", head.Detail)
	if r.Header.Get(retry.HeaderNoEffect) != "" {
		return apierror.MarkNoEffect(stopped)
	}
	return errors.Join(stopped, cluster.ErrUnknown)
}

// copyBody writes the whole body to w.
func (r leaderReply) copyBody(w io.Writer) error {
	if _, err := w.Write(r.held); err != nil || !r.continues() {
		return err
	}
	_, err := io.Copy(w, r.Body)
	return err
}
