package nemesis

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/tunnel"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/integration/internal/balancer"
	"github.com/localsnap/localsnap/integration/testkit/pages"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/testneed"
)

// A CI job follows the manual to mount a clone, and exports the result, with only a URL and a token. The servers
// use TLS, and with -long each kind of node serves the disk.
func TestRemoteJob(t *testing.T) {
	if *long {
		balancer.Each(t, testRemoteJob)
		return
	}
	testneed.Programs(t, string(balancer.HAProxy)) // make test-all installs no other balancer
	testRemoteJob(t, balancer.HAProxy)
}

func testRemoteJob(t *testing.T, kind balancer.Kind) {
	o := newOutsider(startSecureFleet(t), kind)
	examples, err := pages.Read("../../docs/use/ci.md", "Disposable clones")
	must(t, err)
	adapt := strings.NewReplacer("/ci/golden", "/golden", "attach", "attach $1")
	o.putFile("page", adapt.Replace(pages.Join(examples).Script))

	o.sh(
		"mkdir tree && echo golden >tree/file && mkfs.ext4 -q -d tree golden.img 32M",
		"localsnap volume import golden.img /golden && localsnap snapshot create /golden@v1",
		"sh -ex page $driver 2>notes || ! cat notes",
		"sed 1,/attach/d notes | grep 'note: /job-17 expires at .*, even if it is in use'",
		"grep golden /srv/db/file && echo changed >/srv/db/file",
		`grep -rF "$PWD/ci.token" disks && grep -rF $LOCALSNAP_SERVERS disks`,
		"! grep -rsFf ci.token --exclude=token disks /run/localsnap/relays /proc/[0-9]*/cmdline | grep .",
		`test "$(stat -c '%U %a' disks/*/token)" = 'root 600'`,
		"kill_worker && writes",
	)
	if *long {
		for _, s := range o.servers {
			o.moveDisk("/job-17", s, "writes")
		}
	}
	o.sh(
		"localsnap volume export /job-17 result",
		"debugfs -R 'cat file' result | grep changed",
		"bare localsnap detach /job-17",
		"no_relay && rmdir /run/localsnap/relays disks",
	)
}

func TestRemoteDiskMishaps(t *testing.T) {
	needLong(t)
	o := startOutsider(t, balancer.HAProxy)
	const attach = "localsnap attach $driver --fs ext4 --mount /srv/db "
	o.sh("localsnap volume create /-db 1G") // the disk's name looks like a flag

	t.Log("== unsuitable tokens")
	o.putToken("plain.token")
	o.sh(
		"fails 'token create --data' "+attach+"/-db --token-file plain.token",
		"fails 'token create --data' localsnap volume export /-db out --token-file plain.token",
		"fails 'regular file' "+attach+"/-db --token-file <(cat ci.token)",
		"fails 'no recognized file system' localsnap attach $driver --mount /srv/db /-db",
		"no_relay && ! shows db",
	)

	t.Log("== attach is killed once its relay runs, and later the relay is killed")
	token := o.putToken("ci.token", "--data")
	o.sh(
		attach+"/-db & while no_relay; do :; done; kill -9 $!; wait",
		attach+"/-db && writes",
		"kill_relay && eventually shows 'repeat attach'",
		"bare "+attach+"/-db && writes && shows connected",
	)

	t.Log("== the token is revoked and replaced")
	o.putToken("next.token", "--data")
	o.administer("token", "revoke", fmt.Sprintf("%x", sha256.Sum256([]byte(token))))
	o.awaitClosed("/-db")
	o.sh(
		"writes & eventually shows 'waits for https://'",
		"export LOCALSNAP_TOKEN_FILE=next.token",
		"fails 'put a valid token into' localsnap detach /-db",
		attach+"/-db && wait $!",
	)

	t.Log("== the commands lead to another cluster")
	other := startFleet(t, layout{gateways: 1})
	other.createVolume("/-db")
	elsewhere := " --socket " + other.servers[0].dir + "/admin.sock"
	o.sh(
		"echo unflushed >/srv/db/file",
		"LOCALSNAP_TOKEN_FILE= fails 'another cluster' "+attach+"/-db"+elsewhere,
		"kill_relay && eventually no_relay && LOCALSNAP_TOKEN_FILE= localsnap detach /-db"+elsewhere,
	)

	t.Log("== the machine has the gateway of another cluster")
	o.sh(
		"export LOCALSNAP_GATEWAY="+socket(other.gateways[0]),
		"head -c 1M /dev/urandom >image && localsnap volume import --exact --format raw image /image",
		"localsnap volume export /image - | cmp - image",
		attach+"/-db && ! no_relay && grep unflushed /srv/db/file",
		"localsnap snapshot create /-db@v1 && localsnap detach /-db",
	)

	t.Log("== idle disks expire, with a gateway of their cluster and without one")
	o.sh(
		"export LOCALSNAP_GATEWAY="+socket(o.gateways[0]),
		"localsnap volume export /image copy 2>notes && ! grep 'metadata servers' notes",
		"for job in near far; do localsnap clone create /-db@v1 /$job --expires-in 1h --disposable; done",
		"localsnap attach $driver /near && no_relay",
		"unset LOCALSNAP_GATEWAY; "+attach+"/far",
		"shows 'near.* connected' && shows 'far.* connected'",
		"localsnap clone expire /near --in 1s && localsnap clone expire /far --in 1s",
		"eventually shows 'near.*has ended' && eventually shows 'far.*has ended' && eventually no_relay",
		"localsnap detach /near && localsnap detach /far",
	)
}

// An import and an export continue after their server and the balancer were killed.
func TestRemoteCopiesResume(t *testing.T) {
	needLong(t)
	o := startOutsider(t, balancer.HAProxy)
	interrupt := func() {
		server := o.serverOf("/image")
		server.kill()
		o.balancer.kill()
		server.start()
		o.balancer.start()
	}

	o.sh("head -c 256M /dev/urandom >image && mkfifo pipe")
	o.sh("localsnap volume import --exact - /image <pipe & exec 7>pipe", "head -c 100M image >&7")
	interrupt()
	o.sh("tail -c 156M image >&7", "exec 7>&-; wait $!")

	o.awaitClosed("/image")
	o.sh("localsnap volume export /image - >pipe & exec 7<pipe", "head -c 1M <&7 >copy")
	interrupt()
	o.sh("cat <&7 >>copy", "wait $!", "cmp image copy")
}

// Six clients import and export as fast as they can, and the servers hold no election.
func TestRemoteStreamsCauseNoElection(t *testing.T) {
	needLong(t)
	o := startOutsider(t, balancer.HAProxy)
	testneed.Programs(t, "curl")
	term := func() string {
		metrics, err := run(t.Context(), "Authorization: Bearer "+o.api.Token, "curl", "-fsS", "--noproxy", "*", "-H", "@-", o.leader().address+":"+apiPort+"/metrics")
		must(t, err)
		return regexp.MustCompile(`(?m)^localsnap_raft_term.*`).FindString(metrics)
	}
	before := term()

	o.sh(
		"head -c 256M /dev/urandom >image",
		"seq 6 | xargs -P 6 -I N sh -c 'localsnap volume import --exact --format raw image /N && localsnap volume export /N - | cmp - image'",
	)
	if after := term(); before == "" || after != before {
		t.Errorf("the leader reports %q before the streams, and %q after them", before, after)
	}
}

// PostgreSQL commits on an outsider's disk while everything between the two fails in turn. No commit may fail, and
// the database must recover each one from the volume. TestKernel runs this test with -guest.
func TestRemotePostgres(t *testing.T) {
	needLong(t)
	testneed.Programs(t, "pg_ctlcluster")
	balancer.Each(t, func(t *testing.T, kind balancer.Kind) {
		o := startOutsider(t, kind)
		const attach = "localsnap attach $driver --fs ext4 --mount /srv/db /db"
		o.sh("localsnap volume create /db 1G", attach, "create_database", "start_database", "start_load", "commits")

		for _, s := range o.servers {
			o.moveDisk("/db", s, "commits")
			o.survive("killing "+s.name, s.kill)
			s.start()

			o.moveDisk("/db", s, "commits")
			o.survive("unplugging "+s.name, func() { must(t, s.cut()) })
			must(t, s.heal())
		}
		o.awaitServers()
		o.survive("restarting a server", o.serverOf("/db").restart)
		o.survive("restarting the balancer", func() {
			o.balancer.kill()
			o.balancer.start()
		})
		o.resumeOldConnection()
		if *guestDir != "" {
			o.survive("killing the relay", func() { o.sh("kill_relay") })
			o.sh("localsnap volume extend /db 2G", attach, "shows '2 \\?Gi\\?B'", "commits")
		}

		o.sh("crash_database", "wait", "localsnap detach /db")
		o.sh(attach, "start_database", "has_all_commits", "crash_database")
		o.sh("umount /srv/db", "e2fsck -fn /dev/disk/by-localsnap/db", "localsnap detach /db")
		if *guestDir != "" {
			o.sh(attach, "squeeze_relay", "localsnap detach /db", "kernel_is_content")
			o.sh( // a reader of an expired clone gets an error, instead of waiting
				"localsnap snapshot create /db@v1",
				"localsnap clone create /db@v1 /job --expires-in 1h --disposable",
				"localsnap attach --mount /srv/db /job && localsnap clone expire /job --in 1s",
				"eventually shows 'has ended' && ! cat /srv/db/much >/dev/null",
				"eventually no_relay && localsnap detach /job",
			)
		}
	})
}

// survive causes a fault, and waits for further commits.
func (o *outsider) survive(name string, fault func()) {
	o.t.Helper()
	began := time.Now()
	fault()
	o.sh("commits")
	o.t.Logf("commits continued %v after %s", time.Since(began).Round(100*time.Millisecond), name)
}

// resumeOldConnection pauses a server that is receiving a page of the database's log. The server resumes after a newer
// connection has added commits to that page, and has closed.
func (o *outsider) resumeOldConnection() {
	o.awaitServers()
	old := o.serverOf("/db")
	o.survive("pausing a server", func() {
		old.signal(syscall.SIGSTOP)
		o.sh("eventually waits_for_disk", "kill_worker")
	})
	o.balancer.kill()
	o.awaitClosed("/db")

	old.signal(syscall.SIGCONT)
	o.awaitServers()
	o.deliverLateWrite(old)
	o.survive("starting the balancer", o.balancer.start)
}

// deliverLateWrite acts as an old connection that claims the volume only now, while that is free. The paused
// connection had an attachment, which the cluster has fenced. This one has none, so only its number can stop it.
func (o *outsider) deliverLateWrite(server *process) {
	ctx, cancel := context.WithTimeout(o.t.Context(), patient)
	defer cancel()
	reply, err := o.api.GetReservations(ctx, client.ReservationsRequest{User: user})
	must(o.t, err)
	export := reply.Reservations[0].Export() + "//connection=1"

	dialer := &tunnel.Dialer{
		HTTP: o.api.HTTP, Servers: []string{"http://" + server.address + ":" + apiPort},
		Token: o.administer("token", "create", user, "--data"),
	}
	var late *nbd.Remote
	polltest.AwaitWithin(o.t, patient, server.name+" to serve data", func() bool {
		late, err = nbd.Client{Dialer: dialer}.Open(ctx, export)
		return !errors.Is(err, nbd.ErrShutdown)
	})
	must(o.t, err)
	defer late.Close(false)

	bootSector := make([]byte, 512) // ext4 does not use it
	if err := late.WriteAt(ctx, bootSector, 0); err == nil || ctx.Err() != nil {
		o.t.Errorf("the old connection's write was not refused: %v", err)
	}
}

// moveDisk kills the relay's worker until the balancer has given its connection to a server. The command
// must wait for I/O on the disk.
func (o *outsider) moveDisk(volume string, server *process, command string) {
	o.t.Helper()
	o.awaitServers()
	polltest.AwaitWithin(o.t, 3*patient, "the disk to connect to "+server.name, func() bool {
		if o.serverOf(volume) == server {
			return true
		}
		o.sh("kill_worker", command)
		return false
	})
}

// serverOf returns the server that has a volume or its snapshot open.
func (o *outsider) serverOf(volume string) (server *process) {
	o.t.Helper()
	polltest.AwaitWithin(o.t, patient, "one server to have "+volume+" open", func() bool {
		open := o.attachments(volume)
		for _, s := range o.servers {
			if len(open) == 1 && strings.Contains(open[0].Gateway, s.name) {
				server = s
			}
		}
		return server != nil
	})
	return server
}

func (o *outsider) awaitClosed(volume string) {
	o.t.Helper()
	polltest.AwaitWithin(o.t, patient, volume+" to be closed", func() bool { return len(o.attachments(volume)) == 0 })
}

func (o *outsider) attachments(volume string) []client.Attachment {
	o.t.Helper()
	reply, err := o.api.GetAttachments(o.t.Context(), client.VolumeAttachmentsRequest{User: user, File: volume})
	must(o.t, err)
	return reply.Attachments
}

func (o *outsider) awaitServers() {
	o.t.Helper()
	c := http.Client{Transport: o.api.HTTP.Transport, Timeout: time.Second}
	defer c.CloseIdleConnections()

	for _, s := range o.servers {
		polltest.AwaitWithin(o.t, patient, s.name+" to be ready", func() bool {
			reply, err := c.Get("http://" + s.address + ":" + apiPort + "/readyz")
			if err != nil {
				return false
			}
			reply.Body.Close()
			return reply.StatusCode == http.StatusOK
		})
	}
}
