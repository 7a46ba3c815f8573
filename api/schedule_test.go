package api

import (
	"context"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/fsm"
)

// An admittingWorld checks each command against the state's format, as a real leader does.
type admittingWorld struct{ *world }

func (w admittingWorld) Do(ctx context.Context, c fsm.Command) (any, error) {
	if _, err := w.fsm.Admit(c); err != nil {
		return nil, err
	}
	return w.world.Do(ctx, c)
}

// A server of the last release would stop at a schedule with a time of day, so both the client and the leader refuse it.
func TestTimeOfDayNeedsFormat16(t *testing.T) {
	t.Parallel()
	w := newWorldOfFormat(t, 15, func(*fsm.Settings) {})
	w.must(t, fsm.CreateVolume{User: "ann", Path: "/v", Size: 1 << 30})
	server := httptest.NewServer((&Server{Metadata: admittingWorld{w}}).Handler())
	defer server.Close()
	c := client.New(server.URL)
	defer c.HTTP.CloseIdleConnections()

	request := client.SetScheduleRequest{User: "ann", File: "/v", Every: 86400, Keep: "7d", At: "02:00"}
	err := c.SetSchedule(t.Context(), request)
	if !client.Refused(err, client.NotSupported) || !strings.Contains(err.Error(), "At requires metadata format 16: upgrade all metadata servers") {
		t.Errorf("the client returns %v", err)
	}

	_, reply := ask(t, server.Listener.Addr().String(), "/SnapshotCloneService?Action=SetSchedule&Version=1.5&User=ann&File=/v&Every=86400&Keep=7d&At=02:00")
	if !strings.Contains(reply, `"Code":"-21"`) || !strings.Contains(reply, "finish the upgrade") || w.volume(t, "/v").Schedule != nil {
		t.Errorf("the leader replies %s", reply)
	}

	request.At = ""
	if err := c.SetSchedule(t.Context(), request); err != nil {
		t.Errorf("without a time: %v", err)
	}
}
