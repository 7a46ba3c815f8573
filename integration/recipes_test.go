package integration

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"
)

// runRecipe runs a section of docs/use/recipes.md in dir against a new cluster, between two scripts of
// the test. It returns the output. The command prefix may place the shell in namespaces.
func runRecipe(t *testing.T, dir, heading, before, after string, prefix ...string) string {
	t.Helper()
	text, err := os.ReadFile("../docs/use/recipes.md")
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(text), "\n## "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n## ")
	var recipe strings.Builder
	for _, b := range block.FindAllStringSubmatch(section, -1) {
		recipe.WriteString(b[1])
	}
	if recipe.Len() == 0 {
		t.Fatalf("docs/use/recipes.md has no commands under %q", heading)
	}
	c := start(t, dir)
	script := fmt.Sprintf("export PATH=%s:$PATH:/usr/sbin:/sbin LOCALSNAP_SERVERS=%s LOCALSNAP_GATEWAY=127.0.0.1:10809 LOCALSNAP_DISKS=%s/disks\n%s\n%s\n%s",
		filepath.Dir(binary), c.server(0), dir, before, &recipe, after)
	script = strings.NewReplacer("/run/localsnap-gateway/nbd.sock", filepath.Join(c.dir, "nbd.sock"), "10809", strconv.Itoa(c.port+nbdOffset), "localsnap attach ", "localsnap attach --fuse ").Replace(script)
	args := append(prefix, "bash", "-euo", "pipefail", "-c", script)
	out, err := run(testContext(t, 4*time.Minute), dir, args[0], args[1:]...)
	if err != nil {
		t.Fatal(err)
	}
	return out
}

// A branch sees the seeded rows, and deleting them does not affect the original.
func TestPostgresRecipe(t *testing.T) {
	need(t, "pg_ctlcluster", "nbdfuse", "qemu-nbd", "mkfs.ext4")
	if os.Getuid() != 0 {
		t.Skip("attaching disks needs root")
	}
	t.Parallel()
	// The namespaces take the servers, disks and mounts with them, however the script ends.
	out := runRecipe(t, t.TempDir(), "A PostgreSQL branch per CI build", `
PATH=$PATH:$(ls -d /usr/lib/postgresql/*/bin | tail -1)
awk '$1 ~ "^/dev/loop" && $2 ~ "^/tmp/" { print $2 }' /proc/mounts | xargs -r umount -l || true # disks of other tests
mount -t tmpfs tmpfs /srv
cd /srv`, `
runuser -u postgres -- pg_ctl stop -D /srv/pg/data -m immediate
localsnap detach /pg`,
		"unshare", "--mount", "--pid", "--ipc", "--kill-child", "--mount-proc")
	for _, want := range []string{"\nDELETE 1000\n", "\n1000\n"} {
		if !strings.Contains(out, want) {
			t.Errorf("the output lacks %q:\n%s", want, out)
		}
	}
}

// After the rollback and the flatten, both clones hold the golden image.
func TestGoldenImageRecipe(t *testing.T) {
	needTools(t)
	t.Parallel()
	runRecipe(t, t.TempDir(), "A golden VM image with clones", `
qemu-img create -q -f qcow2 base.qcow2 1G
qemu-io base.qcow2 -c 'write -P 0x5a 0 4M' -c 'write -P 0x17 900M 64k'`, `
for vm in web1 web2; do
  qemu-img compare --image-opts driver=qcow2,file.filename=base.qcow2 driver=nbd,path=/run/localsnap-gateway/nbd.sock,export=/$vm
done`)
}
