package nemesis

import "testing"

func startLocalRunner(t *testing.T) *outsider {
	o := startRunner(t).use(localWrites)
	o.sh(firstImage, `begin() { run /image --background --expires-in 1h "$@" && remember; }`)
	return o
}

func TestLocalDirectory(t *testing.T) {
	o := startLocalRunner(t)

	t.Log("== one process serves the disk, and the cluster knows that it lacks the writes")
	o.sh(
		`pause && [ "$(relays)" = "$(named localsnap-disk)" ] && [ -z "$(named nbdfuse)" ] && copy=$(localsnap volume list | grep -o '/run-[a-z0-9]*')`,
		"fails runner localsnap snapshot create $copy@half && resume && clean",
		"unsaved && grep -rlq saved local && ! grep -rl unsaved local",
	)

	t.Log("== the next job fetches little, and survives the loss of its cache")
	o.sh(
		`received() { awk 'NR > 2 { n += $2 } END { printf "%d", n }' /proc/net/dev; }`,
		`reads() { before=$(received); run /image -- cmp data /srv/db/data && fetched=$(($(received) - before)); }`,
		"head -c 20M /dev/urandom >data && exits 0 run /image --save -- cp data /srv/db && grep uploading said",
		"reads && [ $fetched -gt 20000000 ] && run /image --save -- true && reads && [ $fetched -lt 4000000 ]",
		"run /image --save -- sh -ec 'cp /srv/db/data /srv/db/copy; rm -r local; dd if=/srv/db/data bs=1M iflag=direct | cmp - data'",
		"run /image --local-size 5M -- cmp data /srv/db/copy && [ $(du -sm local | cut -f1) -le 6 ]",
	)

	t.Log("== a job without a usable directory or FUSE warns")
	o.sh(
		`falls_back() { reason=$1; shift; exits 0 run /image --save "$@" -- true && grep "does not write locally.*$reason" said; }`,
		"falls_back 'no such file' --local-dir /mistyped/dir",
		"mkdir tiny && mount -t tmpfs -o size=100k tmpfs tiny && falls_back 'less than 8 MiB free' --local-dir tiny",
		"(ulimit -f 100000 && falls_back ulimit)",
		"mount --bind /dev/null /dev/fuse && { run /image -- true 2>said; umount /dev/fuse; } && grep 'does not write locally.*/dev/fuse' said",
		"mkdir trap bait && ln -s ../bait trap/localsnap-0 && falls_back localsnap-0 --local-dir trap && rmdir bait",
		"localsnap run $driver --mount /srv/other /image --background --expires-in 1h && remember",
		"falls_back 'localsnap disk at /srv/other' --local-dir /srv/other/local && test ! -e /srv/other/local && localsnap detach /srv/other",
		"LOCALSNAP_LOCAL_SIZE= exits 0 run /image --save --local-dir /srv/db/covered -- sh -c 'ls /run/localsnap/overlays | grep .' && ! grep warning said",
	)

	t.Log("== the local drive fills up, or loses a write")
	o.sh(
		"mkdir small && mount -t tmpfs -o size=32m tmpfs small",
		"exits 125 run /image --save --local-dir small -- sh -c 'echo unsaved >/srv/db/file; ! dd if=/dev/zero of=/srv/db/large bs=1M count=64 oflag=direct'",
		"grep 'cannot save.*small has no space' said && unsaved",
		`pause --save && for file in $(find /proc/$(named localsnap-disk)/fd -lname '*(deleted)'); do truncate -s 0 $file && truncate -s 1G $file; done`,
		"resume; [ $? = 125 ] && grep 'cannot save.*wrong checksum' said && unsaved",
	)

	t.Log("== the disk's process hangs, as it does on a drive that hangs")
	o.sh(
		"pause --save --patience 3s && kill -STOP $(named localsnap-disk)",
		"resume 'dd if=/dev/zero of=/srv/db/file bs=4k count=1 oflag=direct; kill -9 $PPID'; [ $? = 137 ]",
		"grep 'drive of.*local hangs' said && unsaved",
	)

	t.Log("== the failed disk of a job with separate steps keeps its directory")
	o.sh(
		"begin --try-save --local-dir small && ! dd if=/dev/zero of=/srv/db/large bs=1M count=64 oflag=direct && eventually shows 'no space'",
		"localsnap run --mount /srv/other /image -- true && exits 125 run /image --save -- true && mounted /srv/db",
		"exits 1 localsnap detach /srv/db --save && grep 'cannot save.*no space' said && unsaved",
	)
}

func TestUploadIsDisturbed(t *testing.T) {
	needLong(t)
	o := startLocalRunner(t)
	o.sh(
		"head -c 48M /dev/urandom >data && link=$(ip -o link | sed -n '2s/^[0-9]*: \\([^@:]*\\).*/\\1/p')",
		"tc qdisc add dev $link root tbf rate 40mbit burst 64k latency 100ms",
		`uploading() { pause "$@" && cp data /srv/db && echo true >resumed && eventually grep uploading said; }`,
	)

	t.Log("== by a signal, a kill, and the end of the draft")
	o.sh(
		"uploading --save && kill $job; wait $job; [ $? = 125 ] && unsaved",
		"uploading --save && kill -9 $(named localsnap-disk); wait $job; [ $? = 125 ] && grep 'localsnap-disk.*killed' said && unsaved",
		"uploading --save && localsnap reservation delete $(localsnap reservation list | grep -o 'disk:[0-9a-f-]*')",
		"wait $job; [ $? = 125 ] && unsaved",
		"begin --save && cp data /srv/db/file && { localsnap detach /srv/db --save 2>notes & saver=$!; }",
		"eventually grep uploading notes && kill -9 $saver; wait $saver; fails 'cannot save' localsnap detach /srv/db --save && unsaved",
	)

	t.Log("== a slow upload outlasts the expiry and the timeout")
	o.sh(
		"run /image --try-save --background --expires-in 6s && remember && cp data /srv/db/slow",
		"localsnap detach /srv/db --save --timeout 5s | grep '^saved' && run /image -- cmp data /srv/db/slow",
	)

	t.Log("== the balancer and the leader die")
	o.sh("uploading --save")
	o.balancer.kill()
	o.leader().kill()
	o.sh("eventually grep 'upload is waiting' said")
	o.balancer.start()
	o.sh("resume && run /image --local-dir '' -- cmp data /srv/db/data && eventually clean")
}

// TestKernel runs this test with -guest.
func TestLocalJobNeverHangs(t *testing.T) {
	needLong(t)
	o := startLocalRunner(t)

	t.Log("== the disk's process is the last one of its mount namespace")
	for _, end := range []string{"kill -9 $server", "kill $server", "localsnap reservation delete $(localsnap reservation list | grep -o 'disk:[0-9a-f-]*')"} {
		o.sh(
			`/usr/bin/unshare --mount sh -ec "localsnap run --mount /srv/db /image --background --expires-in 1h; echo dirty >/srv/db/file"`,
			"remember && server=$(named localsnap-disk) && keeper=$(grep -ls \"LOCALSNAP_KEEPER_RECORD=$LOCALSNAP_DISKS\" /proc/[0-9]*/environ | cut -d/ -f3)",
			"kill -9 $keeper && eventually ended $keeper && "+end,
			`exited() { ! grep -s '^State:.[^Z]' /proc/$server/task/*/status; }; eventually exited`,
			"unsaved",
		)
	}

	t.Log("== a job writes and reads more than its cgroup can hold")
	o.sh(
		"small_cgroup 160M",
		`limited localsnap run /image --mount /srv/db --save -- sh -c 'yes | dd of=/srv/db/much bs=1M count=400 iflag=fullblock'`,
		`limited localsnap run /image --mount /srv/db -- sh -c 'cp /srv/db/much /srv/db/more && cmp /srv/db/much /srv/db/more'`,
	)

	t.Log("== in a container, the disk's process could not leave a limit of cgroup v1")
	o.sh(
		`[ -z "$own" ] || { exits 0 limited unshare --mount --cgroup sh -c "`+
			`umount cgroups && mount -t cgroup -o memory none cgroups && setpriv --bounding-set -sys_resource localsnap run $driver /image --mount /srv/db -- true" && `+
			`grep 'does not write locally.*deadlock' said; }`,
		"eventually rmdir $cgroup && eventually clean",
	)
}
