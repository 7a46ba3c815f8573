package integration

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/integration/testkit/pages"
	"github.com/localsnap/localsnap/integration/testkit/tier"
	"github.com/localsnap/localsnap/internal/launch"
)

// A backupSite is a cluster with its backup runners.
type backupSite interface {
	// shell runs a script as root on the first node, where $GATEWAY is the gateway's socket.
	shell(script string) (output string, err error)
	// fail kills all processes, and boot starts them again.
	fail()
	boot()
}

// siteManual runs "Nightly backups" of docs/protect/backup.md. It then runs the blocks of lost-cluster.md and
// standby-site.md in their order, on the site that each names.
type siteManual struct {
	t      *testing.T
	blocks []pages.Example // that have not run yet
	sites  map[string]backupSite
	key    string

	env        string // the commands that set the S3 variables
	repository string
	newSite    func() backupSite
	duplicate  func() (repository string) // returns a copy of the repository
}

const (
	siteA = "site A"
	siteB = "site B"
	siteC = "the new cluster"
)

func newSiteManual(t *testing.T) *siteManual {
	need(t, "curl")
	m := &siteManual{t: t, sites: make(map[string]backupSite), key: filepath.Join(t.TempDir(), "key")}
	setUp := examples(t, "protect/backup.md", "Nightly backups")
	m.blocks = []pages.Example{pages.Join(setUp)}
	m.blocks[0].Script = "# on " + siteA + "\n" + m.blocks[0].Script
	copyAllowList := setUp[1].Script // the other pages only link to this step
	for _, page := range []string{"protect/lost-cluster.md", "protect/standby-site.md"} {
		for _, e := range examples(t, page, "") {
			e.Script = setsJob.ReplaceAllStringFunc(e.Script, func(line string) string { return line + copyAllowList })
			m.blocks = append(m.blocks, e)
		}
	}
	return m
}

var setsJob = regexp.MustCompile(`localsnap backup job set .*\n`)

// timed logs how long a step takes.
func (m *siteManual) timed(step string, do func()) {
	m.t.Helper()
	began := time.Now()
	do()
	m.t.Logf("%5.1f s  %s", time.Since(began).Seconds(), step)
}

// on runs a script that must succeed, and whose output must match the patterns.
func (m *siteManual) on(site, script string, patterns ...string) string {
	m.t.Helper()
	script = strings.NewReplacer("s3://bucket/localsnap", m.repository, "backup.key", m.key).Replace(script)
	out, err := m.sites[site].shell(m.env + script)
	if err != nil {
		m.t.Fatalf("on %s:\n%s\n%v\n%s", site, script, err, out)
	}
	for _, pattern := range patterns {
		if !regexp.MustCompile(pattern).MatchString(out) {
			m.t.Fatalf("on %s:\n%s\nno match of %s in:\n%s", site, script, pattern, out)
		}
	}
	return out
}

// await repeats a script until its output matches a pattern, whatever its exit code.
func (m *siteManual) await(site, script, pattern string) {
	m.t.Helper()
	var out string
	err := wait(testContext(m.t, 5*time.Minute), pattern, func() (bool, error) {
		out, _ = m.sites[site].shell(script + " && ok=1; sleep 0.2")
		return regexp.MustCompile(pattern).MatchString(out), nil
	})
	if err != nil {
		m.t.Fatalf("on %s: %s: %v\n%s", site, script, err, out)
	}
}

// next runs the next block, which must mention a command and print its sample. It returns the output.
func (m *siteManual) next(command string, patterns ...string) string {
	m.t.Helper()
	if len(m.blocks) == 0 || !strings.Contains(m.blocks[0].Script, command) {
		m.t.Fatalf("the next block of the manual does not run %q: %q", command, m.blocks)
	}
	block := m.blocks[0]
	m.blocks = m.blocks[1:]
	site, script, _ := strings.Cut(strings.TrimPrefix(block.Script, "# on "), "\n")
	out := m.on(site, script, patterns...)
	block.Sample = strings.ReplaceAll(block.Sample, "backup.key", m.key)
	if err := block.Check(out); err != nil {
		m.t.Error(err)
	}
	return out
}

const listAttachments = `curl -s ${LOCALSNAP_SOCKET:+--unix-socket $LOCALSNAP_SOCKET} "http://${LOCALSNAP_SERVERS:-localhost}/SnapshotCloneService?Version=1.5&Action=ListAttachments"`

// io runs commands of qemu-io on an export, and waits until the gateway has closed it.
func (m *siteManual) io(site, export string, commands ...string) {
	m.t.Helper()
	script := fmt.Sprintf(`qemu-io -f raw "nbd+unix:///%s?socket=$GATEWAY" -c '%s'`, export, strings.Join(commands, "' -c '"))
	if strings.HasPrefix(commands[0], "read") {
		script += " -r"
	}
	m.on(site, script)
	m.await(site, listAttachments, `"Attachments":\[\]`)
}

// job returns the state of a job.
func (m *siteManual) job(site, name string) (j client.BackupJob) {
	m.t.Helper()
	if err := json.Unmarshal([]byte(m.on(site, "localsnap backup job list --json "+name)), &j); err != nil {
		m.t.Fatal(err)
	}
	return j
}

// startSlowly starts a run with a rate limit, and returns it once it has made progress.
func (m *siteManual) startSlowly(site, name, limit string) client.BackupRun {
	m.t.Helper()
	m.on(site, fmt.Sprintf("localsnap backup job set %s --limit %s; localsnap backup job run %[1]s --no-wait", name, limit))
	var current *client.BackupRun
	err := wait(testContext(m.t, time.Minute), "progress of "+name, func() (bool, error) {
		m.on(site, "sleep 0.2")
		current = m.job(site, name).Current
		return current != nil && current.Done > 0, nil
	})
	if err != nil {
		m.t.Fatal(err)
	}
	m.on(site, "localsnap backup job set --limit none "+name) // for the next claim
	return *current
}

// follow follows the manual: nightly backups, a restore into a new cluster, a standby site, a failover during
// an update, and the way back. It calls disturb once site A has its first backup.
func (m *siteManual) follow(disturb func()) {
	m.sites[siteA] = m.newSite()
	m.on(siteA, `localsnap volume mkdir /team --user ann; localsnap volume create /team/db 1G --user ann
		localsnap schedule set /team/db --every 1h --keep 24h --user ann`)
	m.io(siteA, "/team/db", "write -P 1 0 1M")
	m.timed("from nothing to the first nightly backup", func() {
		m.next("job set nightly", `keep a copy of the key`, `backed up; saved the metadata`)
	})
	m.on(siteA, "localsnap backup metadata s3://bucket/localsnap metadata.db --key backup.key", `saved cluster `)
	disturb()

	// The new cluster gets a repository of its own, so that the others need no --from.
	shared := m.repository
	m.sites[siteC], m.repository = m.newSite(), m.duplicate()
	m.timed("restore into a new cluster", func() { m.next("backup restore --all s3", `/team/db +restored`) })
	m.on(siteC, "localsnap backup job run nightly; localsnap volume list /team --user ann", `pruned 0 backups`, `BACKUP +HEALTH\n/team/db +1 GiB +ready +ann .* 1h:24h `)
	m.io(siteC, "/team/db", "read -P 1 0 1M")
	m.sites[siteC].fail()
	m.repository = shared

	m.sites[siteB] = m.newSite()
	m.timed("from nothing to a standby site", func() { m.next("--follow", `\d restored`) })
	m.on(siteB, "localsnap volume list /team --user ann", `/team/db +1 GiB +standby +ann `)

	// Site A fails during an update of site B, with a write that no backup has.
	m.io(siteA, "/team/db", "write -P 2 0 8M")
	m.on(siteA, "localsnap backup job run nightly")
	m.startSlowly(siteB, "standby", "10K")
	m.io(siteA, "/team/db", "write -P 3 9M 4k")
	m.sites[siteA].fail()
	m.timed("failover during an update", func() {
		m.next("backup failover", `/team/db +activated .* an interrupted update was discarded`, `the follow job standby is paused`)
	})
	m.io(siteB, "/team/db", "read -P 1 0 1M", "read -P 0 1M 9M")
	m.io(siteB, "/team/db", "write -P 4 512k 4k")
	m.on(siteB, "localsnap volume create /team/new 1G --user ann")

	m.sites[siteA].boot()
	m.timed("the way back", func() {
		m.next("job run nightly", `pruned 0 backups`)
		out := m.next("--overwrite", `/team/db +updated .* before-overwrite-`, `/team/new +restored`)
		saved := regexp.MustCompile(`/team/db .* (before-overwrite-[0-9.-]+)`).FindStringSubmatch(out)[1]
		m.io(siteA, "/team/db@"+saved, "read -P 2 0 8M", "read -P 3 9M 4k")
		m.io(siteB, "/team/new", "write -P 5 0 4k")
		m.next("job pause nightly")
		m.next("backup failover")
		m.next("--overwrite")
	})
	m.io(siteA, "/team/db", "read -P 1 0 512k", "read -P 4 512k 4k", "read -P 0 1M 9M")
	m.io(siteA, "/team/new", "read -P 5 0 4k")
	m.on(siteA, "localsnap volume list /team --user ann", `/team/db +1 GiB +ready `, `/team/new +1 GiB +ready `)
	m.on(siteB, "localsnap backup job run standby; localsnap volume list /team --user ann", `/team/db +1 GiB +standby `, `/team/new +1 GiB +standby `)
	if len(m.blocks) > 0 {
		m.t.Errorf("blocks of the manual did not run: %q", m.blocks)
	}
}

// devSite is localsnap dev with one runner.
type devSite struct {
	t      *testing.T
	dir    string
	dev    *Cluster
	runner *launch.Process
}

func newDevSite(t *testing.T) *devSite {
	s := &devSite{t: t, dir: t.TempDir()}
	s.boot()
	return s
}

func (s *devSite) env() []string {
	socket := filepath.Join(s.dev.dir, "nbd.sock")
	return []string{
		"PATH=" + filepath.Dir(binary) + ":" + os.Getenv("PATH"), "LOCALSNAP_SERVERS=" + s.dev.Server(0), "LOCALSNAP_GATEWAY=" + socket, "GATEWAY=" + socket,
		"LOCALSNAP_DISKS=" + filepath.Join(s.dir, "disks"), "LOCALSNAP_CONFIG_DIR=" + filepath.Join(s.dir, "etc"),
		"LOCALSNAP_USER=root", // the pages and the units assume root
	}
}

func (s *devSite) boot() {
	s.dev = start(s.t, s.dir)
	s.startRunner()
}

func (s *devSite) startRunner() {
	cmd := exec.Command(binary, "backup", "runner", "--name", "m1")
	cmd.Env = s.env()
	runner, err := launch.Start(cmd, filepath.Join(s.dir, "runner.log"))
	if err != nil {
		s.t.Fatal(err)
	}
	s.runner = runner
	s.t.Cleanup(func() { runner.Kill() })
}

func (s *devSite) fail() {
	s.runner.Kill()
	s.dev.Kill()
}

// shell ignores scp, because the site has no other nodes.
func (s *devSite) shell(script string) (string, error) {
	cmd := exec.CommandContext(testContext(s.t, 5*time.Minute), "bash", "-euc", "scp() { :; }\n"+script)
	cmd.Dir, cmd.Env = s.dir, append(os.Environ(), s.env()...)
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// TestSiteRecovery follows the manual with one process per site, and a directory. TestSiteDrill is its long form.
func TestSiteRecovery(t *testing.T) {
	tier.Long(t)
	needTools(t)
	t.Parallel()
	m := newSiteManual(t)
	m.repository, m.newSite = t.TempDir(), func() backupSite { return newDevSite(t) }
	m.blocks[0].Script = strings.Replace(m.blocks[0].Script, " --at ", " --init --at ", 1)
	m.duplicate = func() string {
		dir := t.TempDir()
		if err := os.CopyFS(dir, os.DirFS(m.repository)); err != nil {
			t.Fatal(err)
		}
		return dir
	}
	m.follow(func() {})
}

// TestBackupTimers runs the services of the timers, and then replaces the nightly one with a job.
func TestBackupTimers(t *testing.T) {
	needTools(t)
	t.Parallel()
	m := newSiteManual(t)
	m.repository, m.sites[siteA], m.sites[siteB] = t.TempDir(), newDevSite(t), newDevSite(t)
	service := func(name string) string {
		unit, err := os.ReadFile("../deploy/systemd/" + name + ".service")
		if err != nil {
			t.Fatal(err)
		}
		text := strings.NewReplacer("\\\n", "", "$$", "$", "/usr/bin/", "", "/mnt/backup", m.repository).Replace(string(unit))
		value := func(key string) string {
			return regexp.MustCompile(`(?m)^` + key + `=(.*)`).FindStringSubmatch(text)[1]
		}
		return "set +u; export " + value("Environment") + "\n" + value("ExecStart")
	}
	m.on(siteA, "localsnap volume create /db 1G; localsnap backup create --all s3://bucket/localsnap --init")
	m.on(siteA, service("localsnap-backup-all"), `/db +backed up`, `deleted \d backups? and`)
	m.on(siteA, "localsnap backup create --all s3://bucket/localsnap; localsnap backup create --all s3://bucket/localsnap")
	m.on(siteA, "touch -d '2 days ago' s3://bucket/localsnap/backups/*/*") // the minimum keeps recent uploads, and a day's first and last
	m.on(siteA, "localsnap backup job set nightly s3://bucket/localsnap; localsnap backup job run nightly", `pruned 0 backups`)
	m.on(siteA, "localsnap backup job set nightly s3://bucket/localsnap --adopt; localsnap backup job run nightly", `pruned (1 backup|2 backups),`)
	m.on(siteB, service("localsnap-follow"), `/db +restored`)
	m.on(siteB, "localsnap backup job set standby s3://bucket/localsnap --follow; localsnap backup restore --all s3://bucket/localsnap", `paused job standby`)
}
