package integration

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/integration/testkit/pages"
)

// followPage runs all examples of a page in one shell on a new trial cluster, between two scripts of the test. It
// returns what they have printed.
func followPage(t *testing.T, page, before, after string) string {
	t.Helper()
	needTools(t)
	need(t, "jq")

	dir := t.TempDir()
	c := start(t, dir)
	gateway := fmt.Sprintf("127.0.0.1:%d", c.port+nbdOffset)
	here := strings.NewReplacer("127.0.0.1:5555", c.Server(0), "127.0.0.1:10809", gateway)
	environment := fmt.Sprintf("export PATH=%s:$PATH TMPDIR=%s LOCALSNAP_SERVERS=%s LOCALSNAP_GATEWAY=%s LOCALSNAP_DISKS=disks LOCALSNAP_USER=root",
		filepath.Dir(binary), dir, c.Server(0), gateway)

	all := pages.Join(examples(t, page, ""))
	script := here.Replace(strings.Join([]string{before, all.Script, after}, "\n"))
	out, err := run(testContext(t, 5*time.Minute), dir, "bash", "-euo", "pipefail", "-c", environment+"\n"+script)
	if err != nil {
		t.Fatal(err)
	}
	if err := all.Check(out); err != nil {
		t.Error(err)
	}
	return out
}

// Each request succeeds, and the flattened clones outlive their sources with the snapshot's content.
func TestSnapshotsPage(t *testing.T) {
	t.Parallel()
	followPage(t, "use/snapshots.md", `
curl() { command curl -sS --fail "$@"; }
head() { command head "$@" | tee -a written; }`, `
cmp -n 1M written tuesday.img
curl "$API&Action=ListFile&File=/blog-test" | grep '"Status":0'
command curl -s "$API&Action=ListFile&File=/blog" | grep '"Code":"-8"'`)
}

// The first reply to each rollback is lost, so the page's function must repeat the request with its key.
const beforeControlPlanePage = `
qemu-img create -q -f qcow2 debian.qcow2 1G
qemu-io debian.qcow2 -c 'write -P 0x5a 0 1M'
curl() {
  if [[ $* == */Recover* ]]; then
    echo "$*" >>rollbacks
    if mkdir lost 2>/dev/null; then command curl "$@" >/dev/null; return 52; fi
  fi
  command curl "$@"
}`

const afterControlPlanePage = `
test "$(wc -l <rollbacks) $(sort -u rollbacks | wc -l)" = '2 1'
test "$(jq -r .File disks.json | sort -u | wc -l)" = 200
test "$(disks | wc -l)" = 199
api GetCaller | jq -e '.Admin == false'
api ListFile 'User=t-acme&File=/cloud/t-acme/vm001' | jq -e '.FileInfos[0].Limit.IOPS == 5000'
api GetSchedules 'User=t-acme' | jq -e '.TotalCount == 199'
refused() {
  if api "$@" 2>refusal; then exit 1; fi
  grep '"Code":"-7"' refusal
}
refused CreateFile 'User=t-other&File=/cloud/t-acme/intruder&Size=1'
refused CreateFile 'User=other&File=/outside&Size=1'
refused CreateFile 'User=t-acme&File=/cloud/t-acme/late&Size=1'
refused ListServers
if localsnap volume list --token-file t-acme.token 2>refusal; then exit 1; fi
grep 't-acme is disabled' refusal
localsnap token create t-new --invite | grep .
localsnap token revoke "$(cat t-acme.token)" | grep 'revoked a token of t-acme'`

func TestControlPlanePage(t *testing.T) {
	t.Parallel()
	out := followPage(t, "use/control-plane.md", beforeControlPlanePage, afterControlPlanePage)

	for _, want := range []string{"\n200 disks\n", "\nt-acme: deletion pending\n", "\n200 of 200 disks are independent\n"} { // a sample matches any number
		if !strings.Contains(out, want) {
			t.Errorf("the output lacks %q:\n%s", want, out)
		}
	}
}
