package integration

import (
	"testing"

	"github.com/localsnap/localsnap/integration/testkit/pages"
	"github.com/localsnap/localsnap/integration/testkit/testneed"
)

const beforeTeamsPage = privateSrv + `
mkdir -p /dev/disk/by-localsnap && mount -t tmpfs links /dev/disk/by-localsnap # other tests have a disk named db
(umask 077; localsnap token create boss --admin --force >boss.token)
export LOCALSNAP_TOKEN_FILE=$PWD/boss.token
unset LOCALSNAP_GATEWAY # the disks use their tokens`

// afterTeamsPage refreshes the image by hand. It then checks the data routes as each side, and the page's advice for administrators.
const afterTeamsPage = `
refused() { if localsnap "${@:2}" 2>refusal; then exit 1; fi; grep -E "$1" refusal || { cat refusal; exit 1; }; }
download() {
  uuid=$(localsnap snapshot show $2 --user root --json | jq -r .UUID)
  curl -s -r 0-4095 -o /dev/null -w '%{http_code}' -H "Authorization: Bearer $(cat $1.token)" http://$LOCALSNAP_SERVERS/data/snapshots/$uuid
}

refused disabled volume list --token-file web.token

echo tuesday >/srv/golden/version
localsnap snapshot create /db/golden@v2 --token-file db.token
localsnap snapshot share /db/golden@v2 --with ci --token-file db.token
localsnap clone create /db/golden /ci/job2 --newest --disposable --expires-in 1h --token-file ci.token | grep golden@v2
localsnap attach --mount /srv/job2 /ci/job2 --token-file ci.token
localsnap snapshot delete /db/golden@v1 --deferred --token-file db.token
test "$(cat /srv/job1/version /srv/job2/version | xargs)" = 'monday tuesday'

localsnap snapshot create /ci/job1@private --token-file ci.token
test $(download db /db/golden@v2) = 206
[[ $(download ci /db/golden@v2) = 40[34] ]]
[[ $(download db /ci/job1@private) = 40[34] ]]
refused 'can only clone' volume export /db/golden@v2 image.raw --token-file ci.token
refused 'not belong' volume export /ci/job1@private image.raw --token-file db.token

localsnap detach /ci/job2 --token-file ci.token
localsnap volume delete /ci/job2 --token-file ci.token
localsnap clone list /db/golden --user root 2>deleted
localsnap volume delete $(grep -o '/RecycleBin/job2.*' deleted) --now --user root
localsnap clone flatten /ci/job1 --wait --user root
localsnap clone list /db/golden --token-file db.token 2>guests
test ! -s guests

localsnap detach /ci/job1 --token-file ci.token
localsnap detach /db/golden --token-file db.token`

// TestTeamsPage follows the page "Share a cluster between teams".
func TestTeamsPage(t *testing.T) {
	need(t, "nbdfuse", "qemu-nbd", "mkfs.ext4", "curl", "jq")
	testneed.Root(t)
	t.Parallel()

	var steps []pages.Example
	for _, heading := range []string{"Add the users", "Share an image", "Remove a user"} {
		steps = append(steps, examples(t, "use/teams.md", heading)...)
	}
	runRecipe(t, t.TempDir(), pages.Join(steps), beforeTeamsPage, afterTeamsPage, inNamespaces...)
}
