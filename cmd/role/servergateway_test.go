package role

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net/http"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"
	"golang.org/x/sync/errgroup"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/tunnel"
	"github.com/localsnap/localsnap/api/volumeio"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/integration/testkit/testneed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
	"github.com/localsnap/localsnap/internal/launch"
)

// A dataCluster has separate roles with TLS, and no certificate of a gateway. Ann owns the volume /v, which has
// content at offset 1, and its snapshot s.
type dataCluster struct {
	ctx        context.Context
	admin      *client.Client
	ann, bob   *client.Client // have data tokens
	restart    func()         // restarts the server
	content    []byte
	snapshotID string

	server *Server
	at     address.Server
	ca     string // the directory of the authority
}

func succeed(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func startDataCluster(t *testing.T) *dataCluster {
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	t.Cleanup(cancel)
	ca, dir := filepath.Join(t.TempDir(), "ca"), t.TempDir()
	at := address.Server{HostPort: address.Loopback(freePorts(t))}

	c := &dataCluster{ctx: ctx, at: at, ca: ca, admin: userWith(t, issueFor(t, ca, testDay, identity.Admin), at)}
	start := func() (stop func()) {
		s := &Server{ID: "s", Members: []address.Member{{ID: "s", At: at}}, Dir: dir, Identity: issueFor(t, ca, testDay, identity.Server)}
		c.server = s
		return launch.Ready(t, &s.Ready, s.Run)
	}
	stop := start()
	for i := range 3 {
		drive := &Chunkserver{
			Dir: t.TempDir(), Listen: at.Plus(chunkserverOffset + i), Servers: []address.Server{at},
			Store: fleetStore, Identity: issueFor(t, ca, testDay, identity.Chunkserver),
		}
		launch.Run(t, drive.Run)
	}

	c.restart = func() {
		stop()
		stop = start()
	}
	anonymous, err := identity.Open(ca, slog.New(slog.DiscardHandler))
	succeed(t, err)
	withToken := func(user string) *client.Client {
		secret, hash := client.NewToken()
		succeed(t, c.admin.CreateToken(ctx, client.CreateTokenRequest{Hash: hash, For: user, Data: true}))
		api := userWith(t, anonymous, at)
		api.Token = secret
		return api
	}
	c.ann, c.bob = withToken("ann"), withToken("bob")

	for i := 0; len(c.content) < 5<<20; i++ {
		c.content = fmt.Appendf(c.content, "%99d", i)
	}
	succeed(t, c.ann.CreateFile(ctx, client.CreateFileRequest{User: "ann", File: "/v", Size: 1}))
	v := c.open(t, volumeio.Options{})
	_, err = v.WriteAt(c.content, 1)
	succeed(t, errors.Join(err, v.Close()))
	c.snapshotID, err = c.ann.CreateSnapshot(ctx, client.CreateSnapshotRequest{User: "ann", File: "/v", Name: "s"})
	succeed(t, err)
	return c
}

func (c *dataCluster) open(t *testing.T, o volumeio.Options) *volumeio.Volume {
	t.Helper()
	o.User, o.File = "ann", "/v"
	v, err := volumeio.Open(c.ctx, c.ann, o)
	succeed(t, err)
	t.Cleanup(func() { succeed(t, v.Close()) })
	return v
}

func (c *dataCluster) expectContent(t *testing.T, v io.ReaderAt, off int64) {
	t.Helper()
	got := make([]byte, len(c.content))
	if _, err := v.ReadAt(got, off); err != nil || !bytes.Equal(got, c.content) {
		t.Errorf("the content at %d is wrong: %v", off, err)
	}
}

// download requests the range that has the content.
func (c *dataCluster) download(t *testing.T, as *client.Client) (status int, body []byte) {
	t.Helper()
	r, err := http.NewRequestWithContext(c.ctx, http.MethodGet, as.URLs()[0]+"/data/snapshots/"+c.snapshotID, nil)
	succeed(t, err)
	r.Header.Set("Authorization", "Bearer "+as.Token)
	r.Header.Set("Range", fmt.Sprint("bytes=1-", len(c.content)))

	reply, err := as.HTTP.Do(r)
	succeed(t, err)
	defer reply.Body.Close()
	body, err = io.ReadAll(reply.Body)
	succeed(t, err)
	return reply.StatusCode, body
}

func TestServerGateway(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	c := startDataCluster(t)
	t.Run("exports", c.testExports)
	t.Run("download", c.testDownload)
	t.Run("wget", c.testWget)
	t.Run("urllib", c.testUrllib)
	t.Run("websocket-client", c.testWebSocketClient)
	t.Run("bounds", c.testBounds)
	t.Run("roles", c.testRoles)
	t.Run("restart", c.testRestart)
	t.Run("ended reservation", c.testEndedReservation)
	t.Run("reused name", c.testReusedName)
}

func (c *dataCluster) testExports(t *testing.T) {
	r, err := c.ann.CreateReservation(c.ctx, client.CreateReservationRequest{User: "ann", File: "/v", Machine: "m", Device: "d"})
	succeed(t, err)

	for _, test := range []struct {
		as              *client.Client
		export, refusal string
	}{
		{c.ann, "/v@s", ""},
		{c.ann, r.Export() + "//connection=1", ""},
		{c.ann, "/v", "only snapshots and reservations"},
		{c.ann, "/v@", "only snapshots and reservations"},
		{c.ann, r.Export(), "only snapshots and reservations"},
		{c.ann, r.Export() + "//connection=0", "only snapshots and reservations"},
		{c.ann, "vm:" + uuid.NewString() + "//connection=2", "only snapshots and reservations"},
		{c.bob, "/v@s", "another user"},
		{c.bob, "backup:" + c.snapshotID, "another user"},
		{c.bob, r.Export() + "//connection=3", "another user"},
		{c.admin, "/v@s", "requires a token"}, // a certificate
	} {
		dialer := &tunnel.Dialer{HTTP: test.as.HTTP, Servers: test.as.URLs(), Token: test.as.Token}
		remote, err := nbd.Client{Dialer: dialer}.Open(c.ctx, test.export)
		if err == nil {
			remote.Close(true)
		}
		if (err == nil) != (test.refusal == "") || !strings.Contains(fmt.Sprint(err), test.refusal) {
			t.Errorf("%s: got %v, want the refusal %q", test.export, err, test.refusal)
		}
		if errors.Is(err, nbd.ErrShutdown) {
			t.Errorf("%s: a client would retry after %v", test.export, err)
		}
	}
	succeed(t, c.ann.DeleteReservation(c.ctx, client.DeleteReservationRequest{User: "ann", UUID: r.UUID}))
}

func (c *dataCluster) testDownload(t *testing.T) {
	if status, body := c.download(t, c.ann); status != http.StatusPartialContent || !bytes.Equal(body, c.content) {
		t.Errorf("the owner gets %d: %.200q", status, body)
	}
	if status, _ := c.download(t, c.bob); status != http.StatusForbidden {
		t.Errorf("another user gets %d", status)
	}
	if status, _ := c.download(t, c.admin); status != http.StatusUnauthorized {
		t.Errorf("a certificate gets %d", status)
	}
}

// expectOutput runs a client that trusts the cluster's CA, and has Ann's token in $TOKEN.
func (c *dataCluster) expectOutput(t *testing.T, want []byte, program string, args ...string) {
	t.Helper()
	testneed.Programs(t, program)
	command := exec.CommandContext(c.ctx, program, args...)
	command.Env = []string{"TOKEN=" + c.ann.Token, "SSL_CERT_FILE=" + c.caFile()}
	var stderr bytes.Buffer
	command.Stderr = &stderr

	if got, err := command.Output(); err != nil || !bytes.Equal(got, want) {
		t.Errorf("%s prints %.80q: %v\n%s", program, got, err, &stderr)
	}
}

func (c *dataCluster) caFile() string { return filepath.Join(c.ca, "ca-cert.pem") }

func (c *dataCluster) downloadURL() string {
	return "https://" + c.at.String() + "/data/snapshots/" + c.snapshotID
}

func (c *dataCluster) testWget(t *testing.T) {
	const tail = 100
	c.expectOutput(t, make([]byte, tail), "wget", "--no-config", "--tries=1", "--output-document=-", "--ca-certificate="+c.caFile(),
		"--user=ann", "--password="+c.ann.Token, fmt.Sprint("--start-pos=", 1<<30-tail), c.downloadURL())
}

func (c *dataCluster) testUrllib(t *testing.T) {
	c.expectOutput(t, c.content[:999], "python3", "-c", `
import os, sys, urllib.request as u
passwords = u.HTTPPasswordMgrWithDefaultRealm()
passwords.add_password(None, sys.argv[1], "ann", os.environ["TOKEN"])
reply = u.build_opener(u.HTTPBasicAuthHandler(passwords)).open(u.Request(sys.argv[1], headers={"Range": "bytes=1-999"}))
sys.stdout.buffer.write(reply.read())
`, c.downloadURL())
}

func (c *dataCluster) testWebSocketClient(t *testing.T) {
	const python = "/usr/bin/python3" // it finds the distribution's packages
	if exec.Command(python, "-c", "import websocket").Run() != nil {
		testneed.Missing(t, "python3-websocket")
	}

	c.expectOutput(t, []byte("NBDMAGIC"), python, "-c", `
import os, sys, websocket
socket = websocket.create_connection(sys.argv[1], header=["Authorization: Bearer " + os.environ["TOKEN"]])
sys.stdout.buffer.write(socket.recv()[:8])
`, "wss://"+c.at.String()+tunnel.Path)
}

func (c *dataCluster) testBounds(t *testing.T) {
	for _, o := range []volumeio.Options{{Snapshot: "s"}, {ReadOnly: true}} {
		v := c.open(t, o)
		c.expectContent(t, v, 1)
		if _, err := v.WriteAt([]byte{1}, 0); !errors.Is(err, nbd.ErrReadOnly) {
			t.Errorf("a write with %+v: %v", o, err)
		}
		succeed(t, v.Close())
	}

	v, two := c.open(t, volumeio.Options{}), []byte{1, 1}
	if n, err := v.WriteAt(two, v.Size()-1); n != 0 || err == nil {
		t.Errorf("a write across the end: %d, %v", n, err)
	}
	if n, err := v.ReadAt(two, v.Size()-1); n != 1 || err != io.EOF || two[0] != 0 {
		t.Errorf("a read across the end: %v, %v", two[:n], err)
	}
	if _, err := volumeio.Open(c.ctx, c.ann, volumeio.Options{User: "ann", File: "/v"}); !client.Refused(err, client.Occupied) {
		t.Errorf("a second writer: %v", err)
	}
	succeed(t, v.Close())
	if _, err := v.ReadAt(two, 0); !errors.Is(err, fs.ErrClosed) {
		t.Errorf("a read after Close: %v", err)
	}

	// The failed Open must leave no reservation.
	if _, err := volumeio.Open(c.ctx, c.admin, volumeio.Options{User: "ann", File: "/v"}); !errors.As(err, new(*tunnel.Refusal)) {
		t.Errorf("without a token: %v", err)
	}
	c.open(t, volumeio.Options{})
}

// Moves and backup jobs go to nodes with a gateway, and need its NBD socket.
func (c *dataCluster) testRoles(t *testing.T) {
	reply, err := c.admin.ListNodes(c.ctx, client.ListNodesRequest{})
	succeed(t, err)
	if slices.ContainsFunc(reply.Nodes, func(n client.Node) bool { return n.Gateway != "" }) {
		t.Errorf("the server's gateway counts as a role: %+v", reply.Nodes)
	}
}

func (c *dataCluster) testRestart(t *testing.T) {
	v := c.open(t, volumeio.Options{})
	offsets := []int64{8 << 20, 16 << 20, 24 << 20}
	var writers errgroup.Group
	for _, off := range offsets {
		writers.Go(func() error {
			_, err := v.WriteAt(c.content, off)
			return err
		})
	}

	c.restart()
	succeed(t, writers.Wait())
	for _, off := range offsets {
		c.expectContent(t, v, off)
	}
	if r := c.reservation(t); r.Connection < 2 {
		t.Errorf("the connection after the restart has the number %d", r.Connection)
	}
}

func (c *dataCluster) reservation(t *testing.T) client.Reservation {
	reply, err := c.ann.GetReservations(c.ctx, client.ReservationsRequest{User: "ann"})
	if err != nil || len(reply.Reservations) != 1 {
		t.Fatalf("reservations: %+v, %v", reply, err)
	}
	return reply.Reservations[0]
}

func (c *dataCluster) testEndedReservation(t *testing.T) {
	old := c.open(t, volumeio.Options{})
	succeed(t, c.ann.DeleteReservation(c.ctx, client.DeleteReservationRequest{User: "ann", UUID: c.reservation(t).UUID}))
	c.expectContent(t, c.open(t, volumeio.Options{}), 1)

	if _, err := old.WriteAt([]byte{1}, 1); !errors.Is(err, nbd.ErrUnknownExport) {
		t.Errorf("the replaced writer gets %v", err)
	}
}

func (c *dataCluster) testReusedName(t *testing.T) {
	succeed(t, c.ann.DeleteSnapshot(c.ctx, client.DeleteSnapshotRequest{User: "ann", File: "/v", Name: "s"}))
	_, err := c.ann.CreateSnapshot(c.ctx, client.CreateSnapshotRequest{User: "ann", File: "/v", Name: "s"})
	succeed(t, err)

	if status, _ := c.download(t, c.ann); status != http.StatusNotFound {
		t.Errorf("the URL of the deleted snapshot gets %d", status)
	}
}
