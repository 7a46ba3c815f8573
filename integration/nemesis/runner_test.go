package nemesis

import (
	"testing"

	"github.com/localsnap/localsnap/integration/internal/balancer"
	"github.com/localsnap/localsnap/integration/testkit/testneed"
)

func startRunner(t *testing.T) *outsider {
	return newRunner(startFleet(t, layout{chunkservers: 3, gateways: 1}))
}

// newRunner returns an outsider that also has the functions of testdata/runner.sh.
func newRunner(f *fleet) *outsider {
	testneed.Programs(f.t, "flock", "setpriv", "unshare")
	o := newOutsider(f, balancer.HAProxy)
	o.putFile("jobs", o.readFile("testdata/runner.sh"))
	o.sh(". ./jobs")
	return o
}

// A writePath says where the jobs of a runner write.
type writePath string

const (
	remoteWrites writePath = "remote"
	localWrites  writePath = "local"
)

// onBothPaths runs a scenario with and without --local-dir.
func onBothPaths(t *testing.T, scenario func(*testing.T, writePath)) {
	if !*long {
		t.Parallel()
	}
	for _, path := range []writePath{remoteWrites, localWrites} {
		t.Run(string(path), func(t *testing.T) { scenario(t, path) })
	}
}

// use sets the path of the runner's jobs, and returns o.
func (o *outsider) use(path writePath) *outsider {
	if path == localWrites {
		o.sh("need_fuse && export LOCALSNAP_LOCAL_DIR=$PWD/local")
	}
	return o
}

// Jobs are canceled, lose their credentials, and die with their containers. TestKernel runs this test with -guest.
func TestRunnerStaysClean(t *testing.T) {
	o := startRunner(t)
	o.sh(
		"golden /golden",
		`job() { localsnap clone create /golden@v1 $1 --expires-in 1h --disposable && localsnap attach $driver --mount /srv/db $1 && remember; }`,
		`expire() { localsnap clone expire $1 --in 1s && eventually gone $1; }`,
	)

	t.Log("== a job is canceled, and its clone expires")
	o.sh(
		"job /first && fails 'disk of /first is mounted at /srv/db' job /second && localsnap volume delete /second",
		"expire /first && eventually shows 'first.*clone has expired' && ! shows takeover",
		"job /third && grep golden /srv/db/file && ! shows first",
		"kill_relay && expire /third && job /third && writes", // the same name, and no relay has noticed the end
		"expire /third && localsnap detach /srv/db 2>notes && grep 'has expired' notes && ! grep take notes",
		"eventually clean",
	)

	t.Log("== any other disk that has ended is only named")
	o.sh(
		"job /kept && localsnap clone expire /kept --never",
		"localsnap reservation delete $(localsnap reservation list /kept | grep -o 'disk:[0-9a-f-]*') && eventually shows 'kept.*has ended'",
		"fails 'disk of /kept has ended, but is still mounted' job /fourth && mounted /srv/db",
		"fails 'may be lost' localsnap detach /kept && localsnap attach $driver --mount /srv/db /kept",
		"localsnap reservation delete $(localsnap reservation list /kept | grep -o 'disk:[0-9a-f-]*') && eventually shows 'kept.*has ended'",
		"fails 'disk of /kept has ended, but is still mounted' job /fifth && fails 'may be lost' localsnap detach /kept",
	)

	t.Log("== an argument is the volume of one disk, and the directory of another")
	o.sh(
		"localsnap volume mkdir /srv && localsnap volume create /srv/db 1G && localsnap attach $driver /srv/db && job /sixth",
		"fails 'matches 2 disks' localsnap detach /srv/db && fails 'matches 2 disks' localsnap detach --force /srv/db",
		"localsnap detach /dev/disk/by-localsnap/srv/db && mounted /srv/db",
		"(cd /srv && bare localsnap detach /srv/db/) && unmounted /srv/db",
	)

	t.Log("== no background process keeps the caller's lock")
	o.sh(
		"/usr/bin/flock lock localsnap attach $driver --mount /srv/db /kept && /usr/bin/flock -n lock true",
	)

	t.Log("== a snapshot without root, and a read-only clone with a dirty log")
	o.sh(
		"unprivileged localsnap snapshot create /kept@unflushed 2>notes && grep 'only root can flush' notes",
		"unprivileged localsnap snapshot create /golden@idle 2>notes && ! grep . notes",
		"localsnap clone create /kept@unflushed /dirty --read-only",
		"fails 'cannot replay the log.*mount a snapshot' localsnap attach $driver --read-only --mount /srv/dirty /dirty",
		"localsnap attach $driver --mount /srv/dirty /kept@unflushed && ! touch /srv/dirty/new && localsnap detach /srv/dirty",
		"localsnap attach $driver --read-only --mount /srv/dirty /kept@unflushed && localsnap detach /srv/dirty",
	)

	t.Log("== a forced detach has neither a cluster nor a credential")
	o.sh("localsnap clone create /golden@v1 /seventh --expires-in 1h --disposable && localsnap attach $driver --mount /srv/job /seventh && remember")
	o.balancer.kill()
	o.sh(
		"writes & writer=$!; eventually shows 'kept.*waits'",
		"fails 'stays reserved' localsnap detach --force --timeout 1s /kept",
		"! wait $writer && unmounted /srv/db",
		"rm $LOCALSNAP_DISKS/*/token && mv ci.token saved.token && localsnap detach --force /srv/job && mv saved.token ci.token && unmounted /srv/job",
		"eventually no_devices && ! shows seventh",
	)
	o.balancer.start()
	o.sh("eventually localsnap detach /kept && expire /seventh && eventually clean")

	t.Log("== a snapshot's copy lasts as long as its relay, and a killed container leaves no device")
	o.sh(
		"localsnap attach $driver --patience 2s --mount /srv/db /golden@v1",
		`renewed "$(localsnap volume list | grep -o '/copy-[0-9a-f-]*')"`,
		"localsnap detach /srv/db && clean",
		"contained 'localsnap attach $driver --patience 2s --mount /srv/db /golden@v1; remember; localsnap attach $driver /fifth; remember; [ $(devices | wc -l) = 2 ]'",
		"expire /fifth && eventually clean",
	)
}
