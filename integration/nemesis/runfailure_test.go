package nemesis

import (
	"testing"

	"github.com/localsnap/localsnap/integration/testkit/testneed"
)

// startFailingRunner returns a runner with the image /image, and with functions that make a job's disk fail.
func startFailingRunner(t *testing.T, path writePath) *outsider {
	o := startRunner(t).use(path)
	o.sh(
		firstImage,
		`begin() { run /image --background --expires-in 1h "$@" && remember; }`,
		`end_claim() { localsnap reservation delete $(localsnap reservation list | grep -o 'disk:[0-9a-f-]*'); }`,
		`break_disk() { kill -9 $(named localsnap-disk) $(named qemu-nbd); }`,
		// The file is in the page cache, so only a shutdown makes its read fail.
		`shut_down() { mounted /srv/db && fails 'Input/output error' cat /srv/db/file; }`,
	)
	return o
}

func TestFailedDiskFailsItsJob(t *testing.T) { onBothPaths(t, testFailedDiskFailsItsJob) }

func testFailedDiskFailsItsJob(t *testing.T, path writePath) {
	o := startFailingRunner(t, path)

	t.Log("== a job with a command")
	o.sh(
		"pause && break_disk && eventually shut_down && resume; [ $? = 125 ] && grep 'may have read wrong data' said",
		"pause --try-save && end_claim && resume; [ $? = 125 ] && grep 'has expired or was discarded' said",
	)

	t.Log("== a private copy in the background, which its detach names through a symbolic link")
	o.sh(
		"begin && cat /srv/db/file && break_disk && eventually shut_down",
		"mkdir -p /srv/deep && ln -s /srv/deep link && exits 1 localsnap detach link/../db && grep 'wrong data.*has failed' said && unmounted /srv/db",
	)

	t.Log("== the next job ends a dead draft, but leaves its directory")
	o.sh(
		"begin --try-save && cat /srv/db/file && break_disk && eventually shut_down",
		"exits 125 run /image --try-save -- true && grep 'has failed.*run localsnap detach' said && shut_down",
		"localsnap run $driver --mount /srv/other /image --save --wait 1m -- true && shut_down",
		"exits 1 localsnap detach /srv/db --save && grep 'cannot save' said && unmounted /srv/db && unsaved",
	)
}

func TestOtherEndsOfAJobsDisk(t *testing.T) { onBothPaths(t, testOtherEndsOfAJobsDisk) }

func testOtherEndsOfAJobsDisk(t *testing.T, path writePath) {
	needLong(t)
	testneed.Programs(t, "nsenter")
	o := startFailingRunner(t, path)

	t.Log("== a killed keeper fails no job, and run then shuts a failed disk down itself")
	o.sh(
		"pause && kill -9 $(named localsnap-keep) && resume",
		"pause && kill -9 $(named localsnap-keep) && break_disk && eventually shut_down && resume; [ $? = 125 ]",
		"pause --try-save && localsnap detach --force /srv/db && resume; [ $? = 125 ] && grep 'has detached it' said && unsaved",
	)

	t.Log("== a user ends the draft of a background job")
	o.sh(
		"golden /golden",
		"begin --save && cat /srv/db/file && end_claim && exits 125 run /image --save -- true && eventually shut_down",
		"exits 125 run /image --save -- true && fails 'has ended, but is still mounted' localsnap attach $driver --mount /srv/db /golden@v1",
		"exits 1 localsnap detach /srv/db --save && grep 'has expired or was discarded' said && unsaved",
		"begin --try-save && end_claim && exits 1 localsnap detach /srv/db --save && unsaved",
	)

	t.Log("== a job with --try-save has got only a private copy")
	o.sh(
		"localsnap run $driver --mount /srv/other /image --save --background --expires-in 1h && remember",
		"begin --try-save && localsnap detach /srv/other --force && break_disk && eventually shut_down",
		"exits 1 localsnap detach /srv/db --save && unsaved",
	)

	t.Log("== a job expires, and another one removes its disk")
	o.sh(
		"run /image --try-save --background --expires-in 3s && remember && eventually shows 'has ended'",
		`freed() { localsnap run $driver --mount /srv/other /image -- true && unmounted /srv/db; }; eventually freed`,
		"exits 1 localsnap detach /srv/db --save && grep 'has expired or was removed' said && unsaved",
	)

	t.Log("== a job in another mount namespace keeps its failed disk")
	o.sh(
		"rm -f copied; /usr/bin/unshare --mount sh -c 'touch copied; exec sleep 600' & unit=$!; eventually test -e copied",
		`inside() { nsenter --mount=/proc/$unit/ns/mnt --wd=$PWD "$@"; }`,
		"inside localsnap run $driver --mount /srv/unit /image --try-save --background --expires-in 1h && remember && end_claim",
		"eventually shows 'has ended' && run /image -- true",
		"exits 1 inside localsnap detach /srv/unit --save && ! grep /srv/unit /proc/$unit/mountinfo && kill $unit; wait $unit; unsaved",
	)

	t.Log("== a short outage fails no private copy")
	o.sh("pause")
	o.balancer.kill()
	o.sh("echo true >resumed && eventually ended $(cat started)")
	o.balancer.start()
	o.sh("resume && eventually localsnap image list")

	t.Log("== an outage outlasts the patience of a private copy, whose job writes without a flush")
	o.sh("begin --patience 3s && head -c 1M /dev/urandom >/srv/db/artifact")
	o.balancer.kill()
	o.sh("! dd if=$(echo /dev/disk/by-localsnap/run-*) of=/dev/null bs=1M iflag=direct")
	o.balancer.start()
	o.sh(
		"eventually localsnap image list && eventually shut_down && fails 'Input/output error' cat /srv/db/artifact",
		"exits 1 localsnap detach /srv/db && grep 'has waited for more than 3s' said && unsaved",
	)
}

// The kernel drops the discards of deleted files when their ext4 is full for a moment.
func TestSaveDiscardsDeletedFiles(t *testing.T) { onBothPaths(t, testSaveDiscardsDeletedFiles) }

func testSaveDiscardsDeletedFiles(t *testing.T, path writePath) {
	needLong(t)
	o := startRunner(t).use(path)
	o.sh(
		firstImage,
		`fill='for i in $(seq 2000); do echo kept >/srv/db/kept$i; echo obsolete >/srv/db/old$i; done; sync -f /srv/db'`,
		`delete='rm /srv/db/old*; fallocate -l 2G /srv/db/scratch; rm /srv/db/scratch'`,
		`count() { run /image -- sh -c 'tr -d "\\0" <$(echo /dev/disk/by-localsnap/run-*) | grep -ac '$1; }`,
		`saves() { exits 0 run /image --save "$@" && ! grep trim said; }`,
	)

	t.Log("== the files of an earlier job, and those of the same job")
	o.sh(
		`saves -- sh -c "$fill" && [ $(count obsolete) = 2000 ]`,
		`saves -- sh -c "$delete" && [ $(count obsolete) = 0 ]`,
		`saves -- sh -c "$fill; $delete" && [ $(count obsolete) = 0 ] && [ $(run /image -- sh -c 'cat /srv/db/kept* | grep -c kept') = 2000 ]`,
	)

	t.Log("== an empty save of a large volume sends hardly any discard")
	o.sh(
		"saves --size 100G -- true && run /image --save --background --expires-in 1h && remember",
		`stat=/sys/block/$(basename $(readlink -f /dev/disk/by-localsnap/run-*))/stat && discards() { awk '{ print $12 }' $stat; }`,
		"before=$(discards) && localsnap detach /srv/db --save && { [ ! -e $stat ] || [ $(($(discards) - before)) -lt 50 ]; }",
	)
}
