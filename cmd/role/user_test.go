package role

import (
	"bytes"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/tunnel"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
	"github.com/localsnap/localsnap/internal/launch"
)

func TestDisablingAUserEndsItsConnections(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	c := startDataCluster(t)
	ctx, ann := c.ctx, client.UserRequest{For: "ann"}
	g := &Gateway{Dir: t.TempDir(), Servers: []address.Server{c.at}, NBD: address.Loopback(freePorts(t)), Identity: issueFor(t, c.ca, testDay, identity.Gateway)}
	launch.Ready(t, &g.Ready, g.Run)

	// The administrator's certificate has ann's name too.
	secret, hash := client.NewToken()
	succeed(t, c.admin.CreateToken(ctx, client.CreateTokenRequest{Hash: hash, For: "root", Admin: true}))
	c.admin.Token = secret

	reserve := func(file string) string {
		succeed(t, c.ann.CreateFile(ctx, client.CreateFileRequest{User: "ann", File: file, Size: 1}))
		r, err := c.ann.CreateReservation(ctx, client.CreateReservationRequest{User: "ann", File: file, Machine: "m", Device: "d"})
		succeed(t, err)
		return r.Export()
	}
	open := func(through nbd.Client, export string) (works func() bool) {
		remote, err := through.Open(ctx, export)
		succeed(t, err)
		t.Cleanup(func() { remote.Close(true) })
		works = func() bool { _, err := remote.Read(ctx, 0, 4096); return err == nil }
		polltest.Await(t, export, works)
		return works
	}
	withCertificate := func(role identity.Role) nbd.Client {
		return nbd.Client{Address: g.NBD.String(), TLS: issueFor(t, c.ca, testDay, role).Reach("127.0.0.1", identity.Gateway)}
	}
	user, admin := withCertificate(identity.User), withCertificate(identity.Admin)
	token := nbd.Client{Dialer: &tunnel.Dialer{HTTP: c.ann.HTTP, Servers: c.ann.URLs(), Token: c.ann.Token}}
	stopping := []func() bool{open(user, reserve("/disk")), open(admin, "/v"), open(token, "/v@s")}

	// An administrator's token with ann's name opens another user's snapshot.
	secret, hash = client.NewToken()
	succeed(t, c.admin.CreateToken(ctx, client.CreateTokenRequest{Hash: hash, For: "ann", Admin: true, Data: true}))
	succeed(t, c.admin.CreateFile(ctx, client.CreateFileRequest{User: "eve", File: "/w", Size: 1}))
	_, err := c.admin.CreateSnapshot(ctx, client.CreateSnapshotRequest{User: "eve", File: "/w", Name: "s"})
	succeed(t, err)
	adminToken := nbd.Client{Dialer: &tunnel.Dialer{HTTP: c.ann.HTTP, Servers: c.ann.URLs(), Token: secret}}
	stopping = append(stopping, open(adminToken, "/w@s"))

	joined := open(nbd.Client{Address: g.unix.Addr().String()}, reserve("/joined"))
	reserve("/off")

	// A heartbeat that was in flight can omit the newest client.
	const want = "[{/disk  m stops} {/joined  m continues} {/off  m disconnected} {/v   stops} {/v s  stops} {/w s  stops}] []"
	polltest.Await(t, want, func() bool {
		effects, err := c.admin.CheckDisableUser(ctx, ann)
		return err == nil && fmt.Sprint(effects.Disks, effects.Gaps) == want
	})

	refused := func() {
		t.Helper()
		for _, through := range []nbd.Client{user, admin, token, adminToken} {
			if _, err := through.Open(ctx, "/v@s"); !strings.Contains(fmt.Sprint(err), "ann is disabled") {
				t.Errorf("a new connection: %v", err)
			}
		}
	}
	succeed(t, c.admin.DisableUser(ctx, ann))
	refused()
	polltest.Await(t, "the connections to end", func() bool {
		return !slices.ContainsFunc(stopping, func(works func() bool) bool { return works() })
	})
	if !joined() {
		t.Error("the disk of the joined machine has stopped")
	}

	c.restart()
	refused()
	succeed(t, c.admin.EnableUser(ctx, ann))
	open(user, "/v@s")
}

func TestRevokedCertificateLosesItsNBDConnection(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	c := startDataCluster(t)
	dir := t.TempDir()
	succeed(t, identity.Issue(c.ca, dir, identity.Holder{Name: "g", Roles: []identity.Role{identity.Gateway}}, []string{"127.0.0.1"}, testDay))
	own, err := identity.Open(dir, slog.New(slog.DiscardHandler))
	succeed(t, err)
	g := &Gateway{Dir: t.TempDir(), Servers: []address.Server{c.at}, NBD: address.Loopback(freePorts(t)), Identity: own}
	launch.Ready(t, &g.Ready, g.Run)

	open := func(user *identity.Identity) (works func() bool) {
		through := nbd.Client{Address: g.NBD.String(), TLS: user.Reach("127.0.0.1", identity.Gateway)}
		remote, err := through.Open(c.ctx, "/v@s")
		succeed(t, err)
		t.Cleanup(func() { remote.Close(true) })
		works = func() bool { _, err := remote.Read(c.ctx, 0, 4096); return err == nil }
		polltest.Await(t, "a read", works)
		return works
	}
	stolen := issueFor(t, c.ca, testDay, identity.User)
	thiefReads, ownerReads := open(stolen), open(issueFor(t, c.ca, testDay, identity.User))

	succeed(t, os.WriteFile(filepath.Join(dir, "revoked"), []byte(stolen.Certificate().SerialNumber.Text(16)), 0o644))
	polltest.Await(t, "the connection to end", func() bool { return !thiefReads() })
	if !ownerReads() {
		t.Error("the user's other certificate has lost its connection")
	}
}

func TestDeletingAUserFencesItsDisksAndFreesItsName(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	c := startDataCluster(t)
	ctx := c.ctx
	g := &Gateway{Dir: t.TempDir(), Servers: []address.Server{c.at}, NBD: address.Loopback(freePorts(t)), Identity: issueFor(t, c.ca, testDay, identity.Gateway)}
	launch.Ready(t, &g.Ready, g.Run)
	secret, hash := client.NewToken()
	succeed(t, c.admin.CreateToken(ctx, client.CreateTokenRequest{Hash: hash, For: "root", Admin: true}))
	c.admin.Token = secret

	succeed(t, c.ann.ShareSnapshot(ctx, client.ShareSnapshotRequest{User: "ann", File: "/v", Name: "s", All: true}))
	_, err := c.bob.Clone(ctx, client.CloneRequest{User: "bob", File: "/v", Name: "s", Destination: "/guest"})
	succeed(t, err)
	disk, err := c.ann.CreateReservation(ctx, client.CreateReservationRequest{User: "ann", File: "/v", Machine: "m", Device: "d"})
	succeed(t, err)

	// The disk of a joined machine needs no credential of ann.
	local := nbd.Client{Address: g.unix.Addr().String()}
	joined, err := local.Open(ctx, disk.Export())
	succeed(t, err)
	defer joined.Close(true)
	reads := func() bool { _, err := joined.Read(ctx, 0, 4096); return err == nil }
	polltest.Await(t, "a read", reads)

	former := issueFor(t, c.ca, testDay, identity.User)
	succeed(t, c.admin.DeleteUser(ctx, client.DeleteUserRequest{For: "ann"}))
	polltest.Await(t, "the fence", func() bool { return !reads() })

	c.restart()
	polltest.Await(t, "the end of the wait", func() bool {
		_, err := c.server.node.Apply(ctx, fsm.Tick{Clock: uint64((time.Hour + 5*time.Minute).Microseconds())})
		return err == nil
	})
	polltest.Await(t, "a free name", func() bool {
		listed, err := c.admin.ListUsers(ctx, client.ListUsersRequest{})
		return err == nil && !slices.ContainsFunc(listed.Users, func(u client.UserSummary) bool { return u.Name == "ann" })
	})
	freed := time.Now()
	polltest.Await(t, "the drives to purge the image", func() (done bool) {
		succeed(t, c.server.node.ReadLocal(func(s *fsm.State) error { done = len(s.Roots()) == 1; return nil }))
		return done
	})

	guest, err := local.Open(ctx, "/guest")
	succeed(t, err)
	defer guest.Close(true)
	if got, err := guest.Read(ctx, 1, int64(len(c.content))); err != nil || !bytes.Equal(got, c.content) {
		t.Errorf("the guest's clone has lost its data: %v", err)
	}

	// A certificate has its time only to the second.
	polltest.Await(t, "the next second", func() bool { return time.Now().Unix() > freed.Unix() })
	succeed(t, c.admin.CreateFile(ctx, client.CreateFileRequest{User: "ann", File: "/next", Size: 1}))
	for id, isValid := range map[*identity.Identity]bool{former: false, issueFor(t, c.ca, testDay, identity.User): true} {
		_, apiErr := userWith(t, id, c.at).ListFile(ctx, client.ListFileRequest{User: "ann", File: "/next"})
		remote, nbdErr := nbd.Client{Address: g.NBD.String(), TLS: id.Reach("127.0.0.1", identity.Gateway)}.Open(ctx, "/next")
		if nbdErr == nil {
			remote.Close(true)
		}
		for _, err := range []error{apiErr, nbdErr} {
			if refused := strings.Contains(fmt.Sprint(err), "deleted after this certificate"); refused == isValid || isValid && err != nil {
				t.Errorf("the certificate is valid: %v, but got %v", isValid, err)
			}
		}
	}
	if _, err := c.ann.GetCaller(ctx, client.CallerRequest{}); err == nil {
		t.Error("the former user's token works")
	}
}
