package api

import (
	"context"
	"crypto/tls"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/launch"
)

func TestDisabledUserIsRefused(t *testing.T) {
	w := newShareWorld(t)
	w.expect("boss", "CreateToken&For=ann&Admin=1&Hash="+hashOfSecret("admin"), succeeds)
	w.expect("boss", "CreateLogin&For=ann&Hash="+hashOfSecret("link"), succeeds)
	w.expect("admin", "DisableUser&For=ann", "lock yourself out")
	use := func(want string) {
		t.Helper()
		w.expect("ann", "ListFile&User=ann&Dir=/", want)
		w.expect("admin", "ListTokens", want)
		w.expect("link", "RedeemLogin&Hash="+hashOfSecret("session"), want)
	}

	w.expect("boss", "DisableUser&For=ann", succeeds)
	use("user ann is disabled")
	w.expect("boss", "ListFile&User=ann&File=/gold", succeeds)
	w.expect("boss", "ListUsers", `{"Name":"ann","Volumes":1,"Tokens":3,"Disabled":true}`)

	w.expect("boss", "EnableUser&For=ann", succeeds)
	use(succeeds)
}

// logLines is a log from which a test receives each line about a request.
type logLines chan string

func (l logLines) Write(line []byte) (int, error) {
	if strings.Contains(string(line), "api: answered") {
		l <- string(line)
	}
	return len(line), nil
}

// startWithFollower runs leader, and returns a follower with the identity id that forwards requests to it.
func startWithFollower(t *testing.T, leader *Server, id *identity.Identity) *service {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	launch.Run(t, func(ctx context.Context) error { return leader.Run(ctx, l) })

	follower := (&Server{Metadata: &member{leader: l.Addr().String()}, Identity: id}).service(nil)
	t.Cleanup(follower.peers.CloseIdleConnections)
	return follower
}

// The leader logs the credential and the peer, and refuses a disabled user, also behind a follower.
func TestLeaderKnowsTheSender(t *testing.T) {
	w, ca, log := newShareWorld(t), newAuthority(t), make(logLines, 1)
	w.must(t, fsm.DisableUser{User: "eve", Disable: true})
	leader := &Server{Metadata: w.world, Identity: ca.server(t), Log: slog.New(slog.NewTextHandler(log, nil))}
	follower := startWithFollower(t, leader, ca.server(t))

	ann, eve := ca.shown(t, identity.User, "ann"), ca.shown(t, identity.Admin, "eve")
	for _, c := range []struct {
		state             *tls.ConnectionState
		header            http.Header
		credential, reply string
	}{
		{ann, http.Header{"Authorization": {bearer + "ann"}}, "token:" + hashOfSecret("ann")[:16], succeeds},
		{ann, http.Header{headerSerial: {"1"}}, "certificate:" + ann.PeerCertificates[0].SerialNumber.Text(16), succeeds},
		{eve, nil, "certificate:" + eve.PeerCertificates[0].SerialNumber.Text(16), "eve is disabled"},
		{ca.shown(t, identity.Server, "eve"), http.Header{headerCaller: {"admin eve"}}, "server", succeeds},
	} {
		for key, server := range map[string]http.Handler{"peer": leader.Handler(), "forwarded_for": follower.routes()} {
			r := httptest.NewRequest(http.MethodGet, servicePath+"?Version=1&Action=CreateDir&User=ann&File=/d", nil)
			r.TLS, r.Header = c.state, c.header
			got := body(t, do(server, r)) + <-log
			for _, want := range []string{c.reply, " credential=" + c.credential + " ", " " + key + "=" + r.RemoteAddr} {
				if !strings.Contains(got, want) {
					t.Errorf("the reply and the log lack %q:\n%s", want, got)
				}
			}
		}
	}
}

// The leader sees only the follower's certificate, so the follower must tell it when the user's was issued.
func TestFormerUsersCertificateFailsBehindAFollower(t *testing.T) {
	w, ca := newShareWorld(t), newAuthority(t)
	leader := &Server{Metadata: w.world, Identity: ca.server(t)}
	follower := startWithFollower(t, leader, ca.server(t))

	for user, c := range map[string]struct {
		freed time.Time
		reply string
	}{
		"next":   {time.Now().Add(-time.Minute), succeeds},
		"former": {time.Now().Add(time.Minute), "deleted after this certificate"},
	} {
		step := fsm.AdvanceUserDeletion{User: user, Clock: uint64((24 * time.Hour).Microseconds()), Time: uint64(c.freed.UnixMicro())}
		w.must(t, fsm.DeleteUser{User: user})
		w.must(t, step) // the purge
		w.must(t, step) // the name becomes free

		r := httptest.NewRequest(http.MethodGet, servicePath+"?Version=1&Action=GetCaller", nil)
		r.TLS = ca.shown(t, identity.User, user)
		r.Header.Set(headerIssued, "2100-01-01T00:00:00Z") // only a server may name the time
		if got := body(t, do(follower.routes(), r)); !strings.Contains(got, c.reply) {
			t.Errorf("the %s user got %s, want %s", user, got, c.reply)
		}
	}
}

func TestOnlyAdministratorsManageAProtectedVolume(t *testing.T) {
	w := newShareWorld(t)
	w.expect("boss", "CreateToken&For=root&Hash="+hashOfSecret("root"), succeeds)
	w.expect("ann", "SetSchedule&User=ann&File=/gold&Every=60&Keep=1", succeeds)
	v, scheduled, disk := w.volume(t, "/gold"), uuid.New(), uuid.New()
	w.must(t, fsm.RunSchedule{Volume: v.ID, Next: v.Schedule.Next, UUID: scheduled})
	w.must(t, fsm.Reserve{User: "ann", Path: "/gold", Machine: "m", Device: "d", UUID: disk})
	w.expect("ann", "CreateFile&User=ann&File=/other&Size=1", succeeds)
	w.expect("boss", "ProtectFile&File=/gold", succeeds)

	for _, request := range []string{"DeleteFile&Deferred=1", "Recover&Name=v1", "CheckRecover&Name=v1", "SetExpiry&ExpiresIn=1"} {
		w.expect("boss", request+"&User=root&File=/gold", "is protected")
	}
	for _, request := range []string{
		"DeleteSnapshot&Held=1&UUID=" + scheduled.String(), "ExpectBackup&File=/gold&MaxAge=0",
		"GroupFile&File=/gold&Group=g", "GroupFile&File=/other&Group=g",
		"SetSchedule&File=/other&Every=60&Keep=2", "RemoveSchedule&File=/other&Snapshots=1", "GroupFile&File=/other",
		"MarkFile&Mark=formatting&UUID=" + disk.String(),
		"BeginUpdate&Cluster=c&Source=s&Size=1&Overwrite=1&UUID=" + disk.String(), "CommitUpdate&Time=1&Size=1&UUID=" + disk.String(),
		"ActivateStandby&File=/gold", "Rename&File=/gold&Destination=/renamed",
	} {
		w.expect("ann", request+"&User=ann", "is protected")
		w.expect("root", request+"&User=root", "is protected")
		w.expect("boss", request+"&User=ann", succeeds)
	}
	w.expect("ann", "DeleteSnapshot&User=ann&File=/renamed&Name=v1", succeeds)
}
