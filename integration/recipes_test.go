package integration

import (
	"fmt"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/integration/testkit/pages"
	"github.com/localsnap/localsnap/integration/testkit/testneed"
)

// runRecipe runs an example in dir against a new cluster, between two scripts of the test, and checks its
// output. It returns that output. The command prefix may place the shell in namespaces.
func runRecipe(t *testing.T, dir string, recipe pages.Example, before, after string, prefix ...string) string {
	t.Helper()
	c := start(t, dir)
	script := fmt.Sprintf("export PATH=%s:$PATH:/usr/sbin:/sbin LOCALSNAP_SERVERS=%s LOCALSNAP_GATEWAY=127.0.0.1:10809 LOCALSNAP_DISKS=%s/disks\n%s\n%s\n%s",
		filepath.Dir(binary), c.Server(0), dir, before, recipe.Script, after)
	script = strings.NewReplacer("/run/localsnap-gateway/nbd.sock", filepath.Join(c.dir, "nbd.sock"), "10809", strconv.Itoa(c.port+nbdOffset),
		"localsnap attach ", "localsnap attach --fuse ", "localsnap run ", "localsnap run --fuse ").Replace(script)
	args := append(prefix, "bash", "-euo", "pipefail", "-c", script)
	out, err := run(testContext(t, 4*time.Minute), dir, args[0], args[1:]...)
	if err != nil {
		t.Fatal(err)
	}
	if err := recipe.Check(out); err != nil {
		t.Error(err)
	}
	return out
}

// inNamespaces runs a shell in namespaces that take its servers, disks and mounts with them, however it ends.
var inNamespaces = []string{"unshare", "--mount", "--pid", "--ipc", "--kill-child", "--mount-proc"}

// privateSrv gives such a shell an empty /srv.
const privateSrv = `
awk '$1 ~ "^/dev/loop" && $2 ~ "^/tmp/" { print $2 }' /proc/mounts | xargs -r umount -l || true # disks of other tests
mount -t tmpfs tmpfs /srv
cd /srv`

// A branch sees the seeded rows, and deleting them does not affect the original. A reset brings them back.
func TestPostgresRecipe(t *testing.T) {
	need(t, "pg_ctlcluster", "nbdfuse", "qemu-nbd", "mkfs.ext4")
	testneed.Root(t)
	t.Parallel()
	recipe := pages.Join(append(examples(t, "use/recipes.md", "A PostgreSQL branch per CI build"), examples(t, "use/recipes.md", "A branch for each pull request")...))
	out := runRecipe(t, t.TempDir(), recipe, `PATH=$PATH:$(ls -d /usr/lib/postgresql/*/bin | tail -1)`+privateSrv, `
runuser -u postgres -- pg_ctl stop -D /srv/pg/data -m immediate
localsnap detach /pg`, inNamespaces...)
	for _, want := range []string{"\nDELETE 1000\n", "\n1000\n", "\n1000 users\n"} {
		if !strings.Contains(out, want) {
			t.Errorf("the output lacks %q:\n%s", want, out)
		}
	}
}

// After the rollback and the flatten, both clones hold the golden image.
func TestGoldenImageRecipe(t *testing.T) {
	needTools(t)
	t.Parallel()
	runRecipe(t, t.TempDir(), pages.Join(examples(t, "use/recipes.md", "A golden VM image with clones")), `
qemu-img create -q -f qcow2 base.qcow2 1G
qemu-io base.qcow2 -c 'write -P 0x5a 0 4M' -c 'write -P 0x17 900M 64k'`, `
for vm in web1 web2; do
  qemu-img compare --image-opts driver=qcow2,file.filename=base.qcow2 driver=nbd,path=/run/localsnap-gateway/nbd.sock,export=/$vm
done`)
}
