package nemesis

import "testing"

// A job's result survives the other users of its machine, and an outage does not hold up a job with --try-save.
func TestRunKeepsItsResult(t *testing.T) { onBothPaths(t, testRunKeepsItsResult) }

func testRunKeepsItsResult(t *testing.T, path writePath) {
	o := startRunner(t).use(path)
	o.sh(
		firstImage,
		`begin() { run /image --background --expires-in 1h "$@" && remember; }`,
		`sandbox() { rm -f copied; /usr/bin/unshare --mount sh -c 'touch copied; exec sleep 600' & box=$!; eventually test -e copied; }`,
		// Without the rm, a grep could read the previous notes before the background shell truncates the file.
		`start_save() { rm -f notes; localsnap detach /srv/db --save 2>notes & saver=$!; }`,
	)

	t.Log("== the disk's processes lack the job's environment, and a nested disk only delays the save")
	o.sh(
		"(export RUNNER_TRACKING_ID=job; begin --save) && touch /srv/db/nested",
		"! for pid in $(helpers); do cat /proc/$pid/environ; done | grep -a RUNNER_TRACKING_ID",
		"localsnap run $driver --mount /srv/db/inner /image --background --expires-in 1h && remember",
		"fails 'in use by a mount of .* at /srv/db/inner' localsnap detach /srv/db --save",
		"localsnap detach /srv/db/inner && localsnap detach /srv/db --save && run /image -- test -e /srv/db/nested",
	)

	t.Log("== a save waits for the sandbox of another job, and is killed meanwhile")
	o.sh(
		"begin --save && touch /srv/db/waited && sandbox",
		`start_save; eventually grep "waiting to save.*process $box" notes`,
		"kill -9 $saver $box; wait $saver $box; localsnap detach /srv/db --save && run /image -- test -e /srv/db/waited",
	)

	t.Log("== detach does not save the disk of a command that still runs")
	o.sh(
		"pause --save && fails 'saves only if its command succeeds' localsnap detach /srv/db --save && mounted /srv/db",
		"kill $job; wait $job; [ $? = 143 ] && unsaved",
	)

	t.Log("== the save of a background job has the --timeout of its run, unless detach has its own")
	o.sh(
		"begin --try-save --timeout 10m && sandbox",
		`start_save; eventually grep "waiting to save" notes && grep "limit: 9m" notes`,
		"kill -9 $saver; wait $saver; exits 0 timeout 60 localsnap detach /srv/db --save --timeout 3s && grep \"process $box\" said",
		"kill -9 $box; wait $box; eventually unsaved",
	)

	t.Log("== detach names a job with --try-save by its volume")
	o.sh(
		`without_disk() { (unset LOCALSNAP_TOKEN_FILE; LOCALSNAP_TOKEN= localsnap run /image --mount /srv/plain --try-save --timeout 3s --background --expires-in 1h); }`,
		"without_disk && localsnap detach /image --save | grep 'has no disk'",
		"without_disk && begin --try-save && fails 'matches 2 jobs' localsnap detach /image --save && localsnap detach /srv/plain",
		"sleep 600 </srv/db/file & user=$!; eventually test /proc/$user/fd/0 -ef /srv/db/file",
		"exits 0 localsnap detach /image --save && grep 'in use' said && kill $user; wait $user; eventually unsaved",
	)

	t.Log("== a save refuses a disk that lies under another one")
	o.sh(
		"pause --save && localsnap run $driver --mount /srv/other /image --background --expires-in 1h && remember",
		"resume 'mount --bind /srv/other /srv/db'; [ $? = 125 ] && grep 'mounted over it' said",
		"umount /srv/db && umount -l /srv/db && localsnap detach /srv/other && unsaved",
	)

	t.Log("== an outage ends a save with --try-save")
	o.sh("pause --try-save --timeout 10s")
	o.balancer.kill()
	o.sh("resume 'echo lost >/srv/db/file' && grep 'cannot save' said && unmounted /srv/db && eventually no_devices")
}
