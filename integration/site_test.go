package integration

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
)

// siteManual runs the blocks of docs/site-recovery.md in their order, on the cluster that each names.
type siteManual struct {
	t          *testing.T
	blocks     []string // that have not run yet
	sites      map[string]*Cluster
	repository string
}

// systemctl stands in for the real one. It runs a service that is started or whose timer is enabled, and
// fails for a unit that the package does not have.
const systemctl = `systemctl() {
  for unit in "${@:2}"; do
    [ "$unit" = --now ] && continue
    test -f "$UNITS/${unit%.*}.service"
    [ "$1" = disable ] || bash -e "$SCRIPTS/${unit%.*}"
  done
}
`

func newSiteManual(t *testing.T) *siteManual {
	text, err := os.ReadFile("../docs/site-recovery.md")
	if err != nil {
		t.Fatal(err)
	}
	m := &siteManual{t: t, sites: make(map[string]*Cluster), repository: t.TempDir()}
	for _, b := range block.FindAllStringSubmatch(string(text), -1) {
		m.blocks = append(m.blocks, b[1])
	}
	return m
}

// next runs the next block, which must mention a command, and returns its output.
func (m *siteManual) next(command string) string {
	m.t.Helper()
	if len(m.blocks) == 0 || !strings.Contains(m.blocks[0], command) {
		m.t.Fatalf("the next block of the manual does not run %q: %q", command, m.blocks)
	}
	site, script, _ := strings.Cut(strings.TrimPrefix(m.blocks[0], "# on "), "\n")
	m.blocks = m.blocks[1:]
	c, scripts := m.sites[site], m.t.TempDir()
	units, err := filepath.Abs("../deploy/systemd")
	if err != nil {
		m.t.Fatal(err)
	}
	for _, name := range []string{"localsnap-backup-all", "localsnap-follow"} {
		unit, err := os.ReadFile(filepath.Join(units, name+".service"))
		if err != nil {
			m.t.Fatal(err)
		}
		text := strings.NewReplacer("\\\n", "", "$$", "$", "/usr/bin/", "", "/mnt/backup", m.repository).Replace(string(unit))
		value := func(key string) string {
			return regexp.MustCompile(`(?m)^` + key + `=(.*)`).FindStringSubmatch(text)[1]
		}
		if err := os.WriteFile(filepath.Join(scripts, name), []byte("export "+value("Environment")+"\n"+value("ExecStart")), 0o644); err != nil {
			m.t.Fatal(err)
		}
	}
	script = fmt.Sprintf("export PATH=%s:$PATH LOCALSNAP_SERVERS=%s LOCALSNAP_GATEWAY=%s/nbd.sock LOCALSNAP_DISKS=%[3]s/disks UNITS=%s SCRIPTS=%s\n",
		filepath.Dir(binary), c.server(0), c.dir, units, scripts) + systemctl + strings.ReplaceAll(script, "/mnt/backup", m.repository)
	out, err := run(testContext(m.t, 5*time.Minute), scripts, "bash", "-euc", script)
	if err != nil {
		m.t.Fatalf("on %s: %v", site, err)
	}
	return out
}

// TestSiteRecovery follows the manual: a restore into a new cluster, a standby site, a failover after an
// update was killed, and the way back.
func TestSiteRecovery(t *testing.T) {
	needTools(t)
	t.Parallel()
	m, dirA := newSiteManual(t), t.TempDir()
	a, b := start(t, dirA), start(t, t.TempDir())
	m.sites["site A"], m.sites["site B"] = a, b
	qemuIO := func(c *Cluster, export string, commands ...string) {
		t.Helper()
		args := []string{c.Image(export)}
		if strings.HasPrefix(commands[0], "read") {
			args = append(args, "-r")
		}
		for _, command := range commands {
			args = append(args, "-c", command)
		}
		if _, err := run(testContext(t, 2*time.Minute), "", "qemu-io", args...); err != nil {
			t.Fatal(err)
		}
		// The gateway closes the volume after the client has gone.
		err := wait(testContext(t, time.Minute), export+" to be closed", func() (bool, error) {
			found, err := c.Client().ListAttachments(t.Context(), client.ListAttachmentsRequest{})
			return len(found.Attachments) == 0, err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	want := func(out string, patterns ...string) {
		t.Helper()
		for _, pattern := range patterns {
			if !regexp.MustCompile(pattern).MatchString(out) {
				t.Fatalf("no match of %s in:\n%s", pattern, out)
			}
		}
	}
	a.must(t, "volume", "mkdir", "/team")
	a.must(t, "volume", "create", "/team/db", "1G")
	a.must(t, "schedule", "set", "/team/db", "--every", "1h", "--keep", "24h")
	qemuIO(a, "/team/db", "write -P 1 0 1M")
	m.next("backup create --all")

	// The new cluster backs up to a repository of its own, so that the others need no --from.
	c := start(t, t.TempDir())
	m.sites["the new cluster"] = c
	shared := m.repository
	m.repository = t.TempDir()
	if err := os.CopyFS(m.repository, os.DirFS(shared)); err != nil {
		t.Fatal(err)
	}
	want(m.next("backup restore --all /"), `/team/db +restored`, `/team/db +backed up`)
	m.repository = shared
	want(c.must(t, "volume", "list", "/team"), `BACKUP\n/team/db +1 GiB +ready +ann .* 1h:24h `)
	qemuIO(c, "/team/db", "read -P 1 0 1M")
	c.Kill()

	want(m.next("--follow"), `/team/db +restored`, `/team/db +unchanged`)
	want(b.must(t, "volume", "list", "/team"), `/team/db +1 GiB +standby +ann `)

	// An update is killed after its first piece. Then site A fails, with a write that no backup has.
	qemuIO(a, "/team/db", "write -P 2 0 8M")
	a.must(t, "backup", "create", "/team", shared)
	b.killed(t, func() bool {
		found, err := b.Client().GetChangedRanges(t.Context(), client.ChangedRangesRequest{User: "ann", File: "/team/db", Offset: 1 << 20})
		return err == nil && len(found.Ranges) > 0
	}, "backup", "restore", "--all", "--follow", shared, "--limit", "10K")
	qemuIO(a, "/team/db", "write -P 3 9M 4k")
	a.Kill()
	want(m.next("backup failover"), `/team/db +activated .* an interrupted update was discarded`)
	qemuIO(b, "/team/db", "read -P 1 0 1M", "read -P 0 1M 9M")
	qemuIO(b, "/team/db", "write -P 4 512k 4k")
	b.must(t, "volume", "create", "/team/new", "1G")

	a = start(t, dirA)
	m.sites["site A"] = a
	m.next("start localsnap-backup-all")
	out := m.next("--overwrite")
	want(out, `/team/db +updated .* before-overwrite-`, `/team/new +restored`)
	qemuIO(a, "/team/db@"+regexp.MustCompile(`before-overwrite-[0-9.-]+`).FindString(out), "read -P 2 0 8M", "read -P 3 9M 4k")
	qemuIO(b, "/team/new", "write -P 5 0 4k")
	m.next("backup create --all")
	m.next("backup failover")
	qemuIO(a, "/team/db", "read -P 1 0 512k", "read -P 4 512k 4k", "read -P 0 1M 9M")
	qemuIO(a, "/team/new", "read -P 5 0 4k")
	m.next("--overwrite")
	want(a.must(t, "volume", "list", "/team"), `/team/db +1 GiB +ready `, `/team/new +1 GiB +ready `)
	want(b.must(t, "volume", "list", "/team"), `/team/db +1 GiB +standby `, `/team/new +1 GiB +standby `)
	if len(m.blocks) > 0 {
		t.Errorf("blocks of the manual did not run: %q", m.blocks)
	}
}
