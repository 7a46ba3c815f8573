package nemesis

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/integration/testkit/pages"
	"github.com/localsnap/localsnap/integration/testkit/testneed"
)

// firstImage creates the image volume /image. A job creates one only in a directory of its user, so this one is converted.
const firstImage = "localsnap volume create /image 1G && localsnap image enable /image@empty && run /image --save -- sh -c 'echo saved >/srv/db/file'"

// TestKernel runs this test with -guest.
func TestRunPrivateCopy(t *testing.T) { onBothPaths(t, testRunPrivateCopy) }

func testRunPrivateCopy(t *testing.T, path writePath) {
	o := startRunner(t).use(path)
	o.sh(
		"localsnap volume create /bare 1G && exits 125 run /bare -- true && grep 'has no image' said",
		"exits 125 run /bare --no-such-flag -- true && exits 125 run /bare",
		firstImage,
	)

	t.Log("== the command has the caller's environment, descriptors and input, and gives its status")
	o.sh(
		`echo input | ODD='a b' run /image -- sh -ec 'read -r line; echo "$line $ODD $0" >&7' "$(printf '\377')" 7>heard`,
		`[ "$(cat heard)" = "$(printf 'input a b \377')" ]`,
		"run /image -- grep ' /srv/db .*nosuid,nodev' /proc/self/mountinfo",
		"(cd /srv/db && LOCALSNAP_TOKEN_FILE=$OLDPWD/ci.token SSL_CERT_FILE=$OLDPWD/authority.pem run /image -- grep saved file)",
		"exits 7 run /image -- sh -c 'echo changed >/srv/db/file; exit 7' && exits 127 run /image -- no-such-program",
		"exits 125 run /image@empty -- true && grep 'no recognized file system' said",
		"unsaved",
	)

	t.Log("== it gets signals, and its descendants end, but no other process")
	o.sh(
		"pause && kill $job; wait $job; [ $? = 143 ] && unsaved",
		"pause && kill -INT $job; wait $job; [ $? = 130 ] && clean",
		`sh -c 'sleep 600 & echo $! >sibling; exec "$@"' sh localsnap run $driver --mount /srv/db /image -- `+
			`sh -c 'cd /srv/db; (trap "" TERM; setsid sleep 600 & echo $! >$OLDPWD/daemon)'`,
		"ended $(cat daemon) && ! ended $(cat sibling) && kill $(cat sibling) && clean",
	)

	t.Log("== run, its holder and its relay are killed")
	o.sh(
		"pause && kill -9 $job && eventually ended $(cat started) && eventually clean",
		"pause && kill -9 $(holder); wait $job; [ $? = 125 ] && ended $(cat started) && eventually clean",
	)
	const killAndWrite = "pause && kill_relay && resume 'dd if=/dev/zero of=/srv/db/file count=1 conv=fsync && touch written'"
	if path == localWrites {
		o.sh(killAndWrite + "; [ $? = 125 ] && test ! -e written && grep 'localsnap-disk.*killed' said && clean")
	} else {
		o.sh(killAndWrite + " && rm written && clean")
	}

	t.Log("== a copy lasts while run renews it, and expires when its machine is silent")
	o.sh(
		`pause --patience 3s && copy=$(localsnap volume list | grep -o '/run-[a-z0-9]*')`,
		"renewed $copy && renewed $copy && renewed $copy && renewed $copy",
		"silent=$(holder); kill -STOP $silent && eventually gone $copy && ! localsnap volume list /RecycleBin | grep run-",
		"kill -CONT $silent && eventually grep 'has expired' said && gone $copy && resume; [ $? = 125 ] && eventually clean",
	)

	t.Log("== a job with separate steps is canceled")
	o.sh(
		"run /image --background --expires-in 1h && remember && grep saved /srv/db/file",
		"exits 125 run /image -- true && grep 'is mounted at /srv/db' said",
		"fails 'not a draft' localsnap detach /srv/db --save && mounted /srv/db",
		"localsnap clone expire $(localsnap volume list | grep -o '/run-[a-z0-9]*') --in 1s && eventually shows 'has ended'",
		"exits 125 run /image -- true && grep 'has failed' said && exits 1 bare localsnap detach /srv/db && clean",
	)
}

// TestKernel runs this test with -guest.
func TestRunSaves(t *testing.T) { onBothPaths(t, testRunSaves) }

func testRunSaves(t *testing.T, path writePath) {
	o := startRunner(t).use(path)
	o.sh("localsnap volume mkdir /ci")
	o.putFile("web.token", o.administer("token", "create", "web", "--data"))
	o.sh(`guest() { LOCALSNAP_TOKEN_FILE=web.token "$@"; }`)

	t.Log("== a job creates, grows, shares and prunes")
	o.sh(
		"exits 125 run /top --size 1G --save -- true && grep 'only in a directory' said",
		"guest exits 0 run /ci/cache --size 1G --try-save -- true && grep 'gets no disk' said",
		"run /ci/cache --size 1G --save --with web -- sh -c 'echo 1 >/srv/db/file'",
		`run /ci/cache --size 2G --save --keep 2 -- sh -ec 'grep 1 /srv/db/file; echo 2 >/srv/db/file; [ $(stat -fc %b /srv/db) -gt 400000 ]'`,
		"run /ci/cache --try-save --keep 2 -- sh -c 'echo 3 >/srv/db/file'",
		`kept() { [ $(images /ci/cache) = 2 ]; }; eventually kept`,
		"guest exits 125 run /ci/cache --save -- true",
		"guest exits 0 run /ci/cache --try-save -- sh -ec 'grep 3 /srv/db/file; echo poison >/srv/db/file' && grep 'private copy' said",
		"run /ci/cache -- grep 3 /srv/db/file",
		"run /ci/cache --fresh --save -- test ! -e /srv/db/file && guest run /ci/cache -- test ! -e /srv/db/file",
	)

	t.Log("== one job at a time has the draft")
	o.sh(
		firstImage+" && pause --save",
		`other() { localsnap run $driver --mount /srv/other /image "$@"; }`,
		"fails 'no draft within 1s' other --save --wait 1s -- true",
		"other --try-save -- sh -ec 'grep -x saved /srv/other/file; echo lost >/srv/other/file' 2>notes && grep 'private copy' notes",
		"rm notes; other --save -- sh -ec 'grep first /srv/other/file; echo saved >/srv/other/file' 2>notes & waiting=$!",
		"eventually grep waiting notes && resume 'echo first >/srv/db/file' && wait $waiting && unsaved",
	)

	t.Log("== no other end of a draft saves it")
	o.sh(
		"exits 3 run /image --save -- sh -c 'echo unsaved >/srv/db/file; exit 3' && unsaved",
		"pause --save && kill -9 $job && eventually clean && unsaved",
		"pause --save && localsnap reservation delete $(localsnap reservation list | grep -o 'disk:[0-9a-f-]*')",
		"resume; [ $? = 125 ] && grep 'draft has expired or was discarded' said && unsaved",
		"pause --save && resume 'umount -l /srv/db; mount $(readlink -f /dev/disk/by-localsnap/run-*) /srv/db'; [ $? = 125 ]",
		"grep 'original mount is gone' said && unsaved",
		"pause --save && resume 'mount -o remount,ro /srv/db'; [ $? = 125 ] && grep read-only said && unsaved",
		"pause --try-save && kill -9 $(named localsnap-keep) && resume && grep 'cannot save' said && unsaved",
	)
	if path == localWrites {
		o.sh("pause --save && kill -9 $(named localsnap-disk) && resume; [ $? = 125 ] && grep 'cannot save.*localsnap-disk.*killed' said && unsaved")
	} else if *guestDir == "" {
		o.sh("pause --save && kill -9 $(named nbdfuse) && resume; [ $? = 125 ] && grep 'nbdfuse or qemu-nbd has exited' said && unsaved")
	}

	t.Log("== a job with separate steps")
	o.sh(
		`begin() { run /image --background --expires-in 1h "$@" && remember && echo unsaved >/srv/db/file; }`,
		"begin --save && fails 'add --save to save it, or --force' localsnap detach /srv/db && fails 'has not saved' localsnap detach /image",
		"grep unsaved /srv/db/file && localsnap detach /srv/db --force && unsaved",
		"begin --try-save && localsnap detach /srv/db && unsaved",
		"begin --save && { sleep 600 </srv/db/file & user=$!; } && fails 'in use' localsnap detach /srv/db --save",
		"kill $user; wait $user; echo saved >/srv/db/file && touch /srv/db/steps && bare localsnap detach /srv/db --save",
		"run /image -- test -e /srv/db/steps",
		"begin --save && localsnap run $driver --mount /srv/other /image --try-save --background --expires-in 1h",
		"localsnap detach /srv/other --save && unmounted /srv/other",
		"localsnap run $driver --mount /srv/other /missing --try-save --background --expires-in 1h && localsnap detach /srv/other --save",
	)

	t.Log("== after a reboot, only the draft and its record are left")
	o.sh(
		"localsnap detach /srv/db --force",
		// Like a reboot, the end of a container takes the processes, the mounts, the device and /run.
		`contained "LOCALSNAP_DISKS=$LOCALSNAP_DISKS; run /image --save --background --expires-in 1h --patience 5s; remember; echo unsaved >/srv/db/file; sync -f /srv/db; until idle; do :; done"`,
		"eventually no_devices && localsnap image list | grep 'draft on'",
		`sed -i 's/"Boot": "/&earlier-/' $LOCALSNAP_DISKS/*/*disk.json`,
		"fails 'device is gone' localsnap detach /srv/db --save && unsaved",
	)

	t.Log("== an outage outlasts the patience, and the job ignores its failed write")
	o.sh("begin --save --patience 5s")
	o.balancer.kill()
	if path == localWrites { // only a read needs the cluster
		o.sh("! dd if=$(echo /dev/disk/by-localsnap/run-*) of=/dev/null bs=1M iflag=direct")
	}
	o.sh("! dd if=/dev/zero of=/srv/db/direct bs=4k count=1 oflag=direct")
	o.balancer.start()
	o.sh("eventually localsnap image list && fails 'has waited for more than 5s' localsnap detach /srv/db --save && unsaved")

	if *guestDir != "" {
		runEncrypted(o)
	}
	if *guestDir != "" && path == remoteWrites {
		killRelayLast(o)
	}
}

// killRelayLast makes a relay's worker the last process of a container. The nbd driver never times a request out, so the
// last unmount would hang if it waited for that worker. The function kills all keepers, so it needs the virtual machine.
func killRelayLast(o *outsider) {
	o.t.Log("== a relay is the last process of its mount namespace")
	o.sh(
		`/usr/bin/unshare --mount sh -ec "localsnap run --mount /srv/db /image --save --background --expires-in 1h --patience 2s; echo unsaved >/srv/db/file"`,
		"worker=$(grep -ls LOCALSNAP_RELAY_WORKER /proc/[0-9]*/environ | cut -d/ -f3)",
		`others=$({ relays; grep -lsx localsnap-keep /proc/[0-9]*/comm | cut -d/ -f3; } | grep -vx $worker)`,
		"kill -9 $others && for pid in $others; do eventually test ! -e /proc/$pid; done",
		"kill -9 $worker && eventually test ! -e /proc/$worker",
	)
}

// A job ignores a write that has failed in a full pool, and the pool has space again when the job ends.
func TestRunInFullPool(t *testing.T) { onBothPaths(t, testRunInFullPool) }

func testRunInFullPool(t *testing.T, path writePath) {
	needLong(t)
	o := newRunner(startFleet(t, layout{chunkservers: 3, gateways: 1, small: true})).use(path)
	o.sh(firstImage)

	for _, flag := range []string{"conv=fsync", "oflag=direct"} {
		o.sh("pause --save --patience 5s")
		for _, c := range o.chunkservers {
			must(t, fillDisk(filepath.Dir(c.dir)))
		}
		write := "dd if=/dev/urandom of=/srv/db/large bs=1M count=600 " + flag
		if path == localWrites { // only the upload needs the pool
			o.sh(write + " && echo true >resumed && eventually grep 'cannot save' said")
		} else {
			o.sh("! " + write)
		}
		for _, c := range o.chunkservers {
			must(t, emptyDisk(filepath.Dir(c.dir)))
		}

		o.whole(patient)
		o.sh("resume; [ $? = 125 ] && grep 'the pool is full' said && unsaved")
	}
}

// runEncrypted needs dm-crypt, which only the virtual machine is sure to have.
func runEncrypted(o *outsider) {
	o.t.Log("== an encrypted image")
	o.sh(
		"for module in /modules/*; do insmod $module 2>/dev/null; done; test -e /dev/mapper/control",
		"(umask 077; head -c 32 /dev/urandom >key; head -c 32 /dev/urandom >wrong)",
		"run /ci/secret --size 1G --key-file key --save -- sh -c 'echo secret >/srv/db/file'",
		"run /ci/secret --key-file key -- grep secret /srv/db/file",
		`[ -z "$LOCALSNAP_LOCAL_DIR" ] || { grep -rlq aes-xts-plain64 local && ! grep -rl secret local; }`,
		"exits 125 run /ci/secret -- true && grep 'needs its key' said",
		"exits 125 run /ci/secret --key-file wrong --save -- true && grep 'does not accept this key' said",
		"exits 125 run /ci/secret --fresh --save -- true && grep 'needs its key' said",
		"run /ci/secret --key-file key --fresh --save -- grep 'localsnap-.* /srv/db' /proc/mounts",
		"contained 'run /ci/secret --key-file key --patience 5s --background --expires-in 5s; until idle; do :; done'",
		"eventually clean && ! ls /sys/block | grep dm-",
	)
}

// A user without root follows the manual from its invitation on. The test also runs the commands of its workflows, with their variables.
func TestRunPage(t *testing.T) { onBothPaths(t, testRunPage) }

func testRunPage(t *testing.T, path writePath) {
	testneed.Programs(t, "sudo", "make", "qemu-img", "qemu-io")
	o := newRunner(startSecureFleet(t))
	o.serveAsClusterAddress()
	const page = "../../docs/use/ci.md"

	var steps []pages.Example
	for _, heading := range []string{"Prepare a runner", "A nightly refresh", "A database for each job", "A build cache", "Jobs without root", "Keep the token in a secret"} {
		examples, err := pages.Read(page, heading)
		must(t, err)
		steps = append(steps, examples...)
	}
	localDir := map[writePath]string{localWrites: "/srv"}[path]
	o.sh("export LOCALSNAP_LOCAL_DIR=" + localDir)
	here := strings.NewReplacer("10.0.0.50", o.balancer.address, "/var/tmp", localDir, "/etc/localsnap-ca", "/srv/home/ca", "sudo install", "install")
	o.putFile("page", here.Replace(pages.Join(steps).Script))
	o.putFile("ci.invitation", o.administer("token", "create", user, "--data", "--invite", "--balancer", o.setup.Listen, "--tls", filepath.Join(o.dir, "admin")))

	var variables string
	for _, v := range regexp.MustCompile(`(?m)^ +(LOCALSNAP_(?:SERVERS|TLS)): (.*)$`).FindAllStringSubmatch(o.readFile(page), -1) {
		variables += " " + v[1] + "=" + here.Replace(v[2])
	}
	const unconfigured = "unprivileged env -u XDG_CONFIG_HOME -u LOCALSNAP_SERVERS -u LOCALSNAP_TLS -u LOCALSNAP_TOKEN_FILE"

	var workflows []string
	for _, step := range regexp.MustCompile(`(?m)^ +- (?:run: exec )?((?:localsnap|make) .*)\n( +if: )?`).FindAllStringSubmatch(o.readFile(page), -1) {
		if onlyAfterFailure := step[2] != ""; onlyAfterFailure {
			workflows = append(workflows, workflows[0]) // mounts the disk again
		}
		workflows = append(workflows, step[1])
	}
	o.putFile("workflows", strings.Join(workflows, "\n"))
	o.putFile("refresh.sh", "#!/bin/sh\necho \"$(id -u) $LOCALSNAP_TOKEN\" >>/srv/db/refreshes\n")
	o.putFile("Makefile", "DB = /srv/db\nXDG_CACHE_HOME = ~/.cache\ntest:\n\ttest -s $(DB)/refreshes\nbuild:\n\techo built >>$(XDG_CACHE_HOME)/builds\n")
	rule := regexp.MustCompile(`(?m)^runner ALL=.*\n`).FindString(o.readFile(page))
	o.putFile("rule", "Defaults log_input, iolog_dir=/srv/sudo-io\n"+strings.NewReplacer("runner", "#65534", "/usr/local/bin", "/srv/home").Replace(rule))

	o.sh(
		"unprivileged true && chmod +x refresh.sh && install -o 65534 -m 700 page workflows refresh.sh Makefile ci.invitation /srv/home",
		"echo 'root ALL=(ALL) ALL' >sudoers && chmod 440 sudoers && mount --bind sudoers /etc/sudoers && mount -t tmpfs tmpfs /etc/sudoers.d",
		"exits 125 unprivileged localsnap run /any --mount /srv/db -- true && grep 'sudo -n has failed' said",
		"cat rule >>sudoers",
		`[ -z "$driver" ] || sed -i 's/localsnap run/& --fuse/' /srv/home/page /srv/home/workflows`,
		"exits 0 "+unconfigured+" sh -ex page && ! grep 'does not write locally' said",
		"LOCALSNAP_TOKEN=$(cat ci.token) "+unconfigured+variables+" RUNNER_TEMP=/srv/home/temp sh -ex workflows",
		"LOCALSNAP_TOKEN= "+unconfigured+variables+" localsnap run /ci/cache --mount /srv/home/fork --size 20G --try-save -- test ! -e /srv/home/fork/builds",
		"test ! -e /srv/sudo-io",
		`run /ci/golden -- sh -ec 'grep -x "65534 " /srv/db/refreshes; grep -Ff ci.token /srv/db/refreshes >/dev/null'`,
		`run /ci/cache -- sh -ec '[ $(wc -l </srv/db/builds) = 3 ]; [ $(stat -c %u /srv/db) = 65534 ]'`,
		"eventually clean",
		"unprivileged localsnap run $driver /ci/golden --mount /srv/db --save -- sh -c 'echo $$ >started; sleep 600' &",
		"eventually test -s /srv/home/started && remember && reaper=$(cut -d' ' -f4 /proc/$(cat /srv/home/started)/stat)",
		"kill -9 $(cut -d' ' -f4 /proc/$reaper/stat) && eventually clean",
	)

	t.Log("== the step that saves is canceled, while it waits for a sandbox")
	o.sh(
		"unprivileged localsnap run $driver /ci/golden --mount /srv/db --save --background --expires-in 1h && remember && touch /srv/db/canceled",
		"unshare --mount --propagation private sh -c 'touch copied; exec sleep 600' & sandbox=$!; eventually test -e copied",
		"exits 124 unprivileged timeout -k 30 1 localsnap detach /srv/db --save",
		"kill $sandbox; wait $sandbox; unprivileged localsnap detach /srv/db --force; eventually clean && run /ci/golden -- test ! -e /srv/db/canceled",
	)

	t.Log("== a socket needs no sudo, and outlasts the balancer")
	o.sh(
		"echo 'root ALL=(ALL) ALL' >sudoers && mkfifo -m 666 /srv/home/requests",
		"unprivileged localsnap run /ci/golden --socket s -- sh -c 'exec qemu-io -f raw nbd+unix:///?socket=s <requests' >replies & job=$!",
		"exec 7>/srv/home/requests; echo 'write -P 7 0 1M' >&7; eventually grep wrote replies",
	)
	o.balancer.kill()
	o.sh("echo 'read -P 7 0 1M' >&7")
	o.balancer.start()
	o.sh(
		"exec 7>&-; wait $job && grep 'read 1048576/1048576' replies && ! grep -i fail replies",
		"eventually clean && test ! -e /srv/home/s && run /ci/golden -- test -s /srv/db/refreshes",
	)
}

// A relay that is killed while a FUSE disk gets its loop device comes back. Otherwise losetup would wait for the disk's
// whole patience, and block the other jobs that have chosen the same free loop device.
func TestRunRevivesRelayDuringSetup(t *testing.T) {
	needLong(t)
	o := startRunner(t)
	o.sh(
		"golden /image && mkdir -p shim",
		`printf '#!/bin/sh\ntouch %s/reached; until [ -e %s/killed ]; do sleep 0.1; done; exec %s "$@"\n' $PWD $PWD $(PATH=$PATH:/usr/sbin command -v losetup) >shim/losetup && chmod +x shim/losetup`,
		"PATH=$PWD/shim:$PATH timeout -s KILL 30 localsnap run --fuse --mount /srv/db /image -- grep golden /srv/db/file & job=$!",
		"eventually test -e reached && remember && kill_relay && touch killed",
		"wait $job && eventually clean",
	)
}

// A draft and its image's private copies have the same file system UUID, which XFS and btrfs do not expect.
func TestRunWithOtherFileSystems(t *testing.T) { onBothPaths(t, testRunWithOtherFileSystems) }

func testRunWithOtherFileSystems(t *testing.T, path writePath) {
	needLong(t)
	testneed.Programs(t, "mkfs.xfs", "mkfs.btrfs")
	o := startRunner(t).use(path)
	o.sh("localsnap volume mkdir /ci")

	for _, kind := range []string{"xfs", "btrfs"} {
		t.Log("==", kind)
		o.sh(
			"kind="+kind+" image=/ci/"+kind,
			`at() { place=$1; shift; localsnap run $driver --mount /srv/$place $image "$@"; }`,
			`run $image --size 1G --fs $kind --save -- sh -c 'echo first >/srv/db/file'`,
			"exits 3 run $image --save -- sh -c 'echo unsaved >/srv/db/file; sync -f /srv/db; exit 3'",

			// Two copies keep their image, while a draft beside them grows the volume and saves.
			"at one --background --expires-in 1h && at two --background --expires-in 1h && remember",
			`grep " /srv/one .* - $kind " /proc/self/mountinfo && echo changed >/srv/one/file && sync -f /srv/one`,
			`run $image --size 2G --save -- sh -ec 'grep -x first /srv/db/file; echo second >/srv/db/file'`,
			"grep -x changed /srv/one/file && grep -x first /srv/two/file",
			`run $image -- sh -ec 'grep -x second /srv/db/file; [ $(stat -fc %b /srv/db) -gt 400000 ]'`,
			"localsnap detach /srv/one && localsnap detach /srv/two && eventually clean",
		)
	}
}

// All processes of a job are killed after the cluster has granted its claim, and before its disk has a record.
// The next job ends that claim. It would otherwise have to wait for an abandoned draft to expire.
func TestRunIsKilledBeforeItsRecord(t *testing.T) { onBothPaths(t, testRunIsKilledBeforeItsRecord) }

func testRunIsKilledBeforeItsRecord(t *testing.T, path writePath) {
	needLong(t)
	o := startRunner(t).use(path)
	o.sh(
		firstImage+" && mkfifo never",
		// A record contains the boot ID, so a holder that cannot read that ID blocks before it writes one.
		`stall() { unshare --mount sh -c 'mount --bind never /proc/sys/kernel/random/boot_id && exec "$@"' sh `+
			`localsnap run $driver --mount /srv/stalled /image "$@" -- true & job=$!; }`,
		`reserved() { localsnap reservation list | grep disk:; }`,
	)

	for _, flags := range []string{"--save", ""} {
		o.sh(
			"stall "+flags+"; eventually reserved && ! find $LOCALSNAP_DISKS -name '*disk.json' | grep .",
			"run /image -- true && reserved", // the stalled job is alive, so it keeps its claim
			"kill -STOP $job && stalled=$(holder) && kill -9 $stalled $job; wait $job; eventually ended $stalled && reserved",
			"run /image --save --wait 30s -- true && eventually clean",
		)
	}
}

// Only a disk that no other can be paired with has a cache. TestKernel runs this test with -guest.
func TestRunReadsAhead(t *testing.T) {
	o := startRunner(t)
	o.sh(
		`received() { for pid in $(relays); do cat /proc/$pid/io; done | awk '$1 == "rchar:" { n += $2 } END { print n }'; }`,
		`reread() { before=$(received); dd if=$1 of=got bs=4k count=256 skip=$2 iflag=direct && fetched=$(($(received) - before)); }`,
		`cached() { reread "$@" && [ $fetched -lt 500000 ]; }`,
		"golden /image && head -c 1048576 /dev/urandom >data && cp data changed && head -c 4096 /dev/urandom >page",
	)

	t.Log("== an ordinary disk")
	o.sh(
		"localsnap attach $driver --mount /srv/db /image && remember && cp data /srv/db && sync -f /srv/db",
		"reread /srv/db/data 0 && ! cached /srv/db/data 0 && cmp data got",
		"localsnap detach /srv/db && localsnap snapshot create /image@v2",
	)

	t.Log("== a snapshot")
	o.sh(
		"localsnap attach $driver /image@v2 && remember && eventually cached /dev/disk/by-localsnap/image@v2 256",
		"localsnap detach /image@v2",
	)

	t.Log("== a job overwrites a cached page, and loses its relay")
	o.sh(
		"run /image --background --expires-in 1h && remember && eventually cached /srv/db/data 0 && cmp data got",
		"dd if=page of=/srv/db/data bs=4k seek=100 oflag=direct conv=notrunc && dd if=page of=changed bs=4k seek=100 conv=notrunc",
		"reread /srv/db/data 0 && cmp changed got",
		"kill_worker && reread /srv/db/data 0 && cmp changed got && eventually cached /srv/db/data 0 && cmp changed got",
		"localsnap detach /srv/db && eventually clean",
	)

	if *guestDir != "" {
		runInSmallCgroup(o)
	}
}

// runInSmallCgroup needs cgroup v2 and CAP_SYS_RESOURCE, which only the virtual machine is sure to have.
func runInSmallCgroup(o *outsider) {
	o.t.Log("== a job fills its cache, and writes more than its cgroup can hold")
	o.sh(
		"small_cgroup 144M",
		"limited localsnap run /image --mount /srv/db --background --expires-in 1h && remember && started=$(relays)",
		"dd if=/dev/zero of=/srv/db/zeros bs=1M count=16 oflag=direct && dd if=/srv/db/zeros of=/dev/null bs=32k iflag=direct",
		"eventually cached /srv/db/data 0",
		"limited dd if=/dev/zero of=/srv/db/much bs=1M count=160 conv=fsync",
		"grep '^max [1-9]' $cgroup/memory.events && grep -x 'oom_kill 0' $cgroup/memory.events",
		`[ "$(relays)" = "$started" ] && reread /srv/db/data 0 && cmp data got`,
		"localsnap detach /srv/db && eventually clean",
	)
}
