package nemesis

import "testing"

func TestRunSavesOnlyFinishedWork(t *testing.T) { onBothPaths(t, testRunSavesOnlyFinishedWork) }

func testRunSavesOnlyFinishedWork(t *testing.T, path writePath) {
	needLong(t)
	o := startRunner(t).use(path)
	o.sh(firstImage)

	t.Log("== a canceled script exits with 0")
	o.sh(
		`localsnap run $driver --mount /srv/db /image --save -- sh -c 'trap "exit 0" TERM; echo half >/srv/db/file; sleep 600 & touch trapped; wait' 2>said & job=$!`,
		"eventually test -e trapped && kill $job; wait $job; [ $? = 125 ] && grep 'SIGTERM has canceled' said && unsaved",
	)

	t.Log("== the working directory is behind a symbolic link")
	o.sh(
		"ln -s /srv/db link && (cd link && LOCALSNAP_TOKEN_FILE=$OLDPWD/ci.token SSL_CERT_FILE=$OLDPWD/authority.pem run /image --save -- touch linked)",
		"test ! -e /srv/db/linked && run /image -- test -e /srv/db/linked",
	)

	t.Log("== the outer one of two jobs is killed")
	o.sh(
		"localsnap run $driver --mount /srv/outer /image -- localsnap run $driver --mount /srv/db /image --save -- sh -c 'touch nested; sleep 600' & job=$!",
		"eventually test -e nested && remember && kill -9 $job && eventually clean && unsaved",
	)

	t.Log("== a job leaves the disk of a background job")
	o.sh(
		"localsnap run $driver --mount /srv/outer /image -- localsnap run $driver --mount /srv/db /image --save --background --expires-in 1h",
		"remember && touch /srv/db/later && localsnap detach /srv/db --save && run /image -- test -e /srv/db/later && eventually clean",
	)
}

func TestRunNeedsNoCache(t *testing.T) { onBothPaths(t, testRunNeedsNoCache) }

func testRunNeedsNoCache(t *testing.T, path writePath) {
	needLong(t)
	o := startRunner(t).use(path)
	o.sh("localsnap volume mkdir /ci", `cache() { run /ci/feature/login --size 1G --try-save "$@"; }`)

	t.Log("== a branch gets a cache, which fills up")
	o.sh(
		"CI_JOB_URL=https://ann:secret@ci.example/7 cache -- sh -c 'localsnap reservation list >listed; touch /srv/db/file' && grep 'https://ci.example/7' listed",
		"exits 0 cache --fresh-at 80% -- sh -c 'test -e /srv/db/file && fallocate -l 880M /srv/db/large' && grep 'draft of /ci/feature/login@.* ago' said && grep 'of its blocks' said",
		"exits 0 cache --fresh-at 80% -- sh -c 'test ! -e /srv/db/large' && grep 'empty draft' said && eventually clean",
	)

	t.Log("== a fork has no secret")
	o.sh(
		"(unset LOCALSNAP_TOKEN_FILE; LOCALSNAP_TOKEN= exits 0 cache --timeout 3s -- true) && grep 'no disk.*LOCALSNAP_TOKEN is set but empty' said",
		"(unset LOCALSNAP_TOKEN_FILE; LOCALSNAP_SERVERS= LOCALSNAP_TOKEN= exits 0 cache --timeout 3s -- true) && grep 'no disk' said",
	)

	t.Log("== the balancer dies before a save, and stays away for the next job")
	o.sh("cache --background --expires-in 1h && remember && echo unsaved >/srv/db/file")
	o.balancer.kill()
	o.sh(
		"exits 0 timeout 60 localsnap detach /srv/db --save --timeout 3s && grep warning said && unmounted /srv/db",
		"exits 0 cache --timeout 3s --background --expires-in 1h && grep 'gets no disk' said",
		"exits 125 cache --timeout 3s -- true && grep 'is using /srv/db' said",
	)
	o.balancer.start()
	o.sh(
		"eventually localsnap image list && exits 125 cache -- true && bare localsnap detach /srv/db --save",
		"exits 0 cache -- test ! -e /srv/db/file && grep 'can save' said && eventually clean",
	)
}
