package integration

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/localsnap/localsnap/integration/testkit/pages"
)

// manual runs the command blocks of the pages in docs, each on the machine that it names.
type manual struct {
	t *testing.T
	site
}

// site is where the commands are run. A host is an address of the pages, or yours.
type site interface {
	// output runs a script as root, and returns what it has printed.
	output(ctx context.Context, host, script string) (string, error)
	// adapt turns the sample output of a page into what the commands print on this site.
	adapt(sample string) string
	// kill ends the role of a machine as a power failure would.
	kill(host, role string) error
}

// yours is the operator's own machine.
const yours = "your machine"

var where = regexp.MustCompile(`^# on (your machine|each machine|10\.0\.0\.\d+)\b`)

// check runs all blocks below a heading of a page, and compares their output with the page's samples.
func (m *manual) check(ctx context.Context, page, heading string) {
	m.t.Helper()
	for _, e := range examples(m.t, page, heading) {
		e.Sample = m.adapt(e.Sample)
		m.runExample(ctx, page, e)
	}
}

// do runs the blocks as check does, in a situation whose output the page does not show.
func (m *manual) do(ctx context.Context, page, heading string) {
	m.t.Helper()
	for _, e := range examples(m.t, page, heading) {
		m.runExample(ctx, page, pages.Example{Script: e.Script})
	}
}

// runExample runs an example on the machines that its first line names.
func (m *manual) runExample(ctx context.Context, page string, e pages.Example) {
	m.t.Helper()
	on := where.FindStringSubmatch(e.Script)
	_, single := m.site.(*oneMachine)
	switch {
	case single:
		m.expect(ctx, yours, "", e)
	case on == nil:
		m.t.Fatalf("%s: does not say on which machine:\n%s", page, e.Script)
	case on[1] == "each machine":
		for i := 1; i <= apiServers; i++ {
			m.expect(ctx, fmt.Sprint("10.0.0.", i), fmt.Sprintf("i=%d\n", i), e)
		}
	case on[1] == yours && page != "install/machines.md": // the shell of the install page is still open
		m.expect(ctx, yours, "test ! -d admin || "+commander, e)
	default:
		m.expect(ctx, on[1], "", e)
	}
}

// expect runs a prelude and an example, which must succeed and print its sample. If the example only
// reports, expect waits for the state that the sample shows.
func (m *manual) expect(ctx context.Context, host, prelude string, e pages.Example) {
	m.t.Helper()
	var failure error
	timeout := wait(ctx, "the sample output", func() (bool, error) {
		out, err := m.output(ctx, host, "set -euo pipefail\n"+prelude+e.Script)
		if ctx.Err() == nil { // an interrupted attempt would hide the cause
			failure = cmp.Or(err, e.Check(out))
		}
		return ctx.Err() == nil && (failure == nil || !e.OnlyReports()), nil
	})
	if err := errors.Join(failure, timeout); err != nil {
		m.t.Fatalf("on %s:\n%s\n%v", host, e.Script, err)
	}
}

// run runs a script as root.
func (m *manual) run(ctx context.Context, host, script string) error {
	_, err := m.output(ctx, host, script)
	return err
}

// on runs a script that must succeed.
func (m *manual) on(ctx context.Context, host, script string) {
	m.t.Helper()
	if err := m.run(ctx, host, "set -euo pipefail\n"+script); err != nil {
		m.t.Fatalf("on %s:\n%s\n%v", host, script, err)
	}
}

// await runs a script until it succeeds.
func (m *manual) await(ctx context.Context, host, script string) {
	m.t.Helper()
	var last error
	if err := wait(ctx, script, func() (bool, error) {
		last = m.run(ctx, host, "set -euo pipefail\n"+script)
		return last == nil, nil
	}); err != nil {
		m.t.Fatalf("on %s: %v\n%v", host, err, last)
	}
}

// loseServers kills the nodes of some machines, and deletes their metadata.
func (m *manual) loseServers(hosts ...string) {
	m.t.Helper()
	for _, host := range hosts {
		if err := m.kill(host, "node"); err != nil {
			m.t.Fatal(err)
		}
		m.on(m.t.Context(), host, "rm -r /var/lib/localsnap/server")
	}
}

// commander lets the operator's commands find the cluster.
const commander = "export LOCALSNAP_TLS=$PWD/admin LOCALSNAP_SERVERS=10.0.0.1:5555,10.0.0.2:5555,10.0.0.3:5555\n"

// installPackage installs the package on real machines.
func (m *manual) installPackage(ctx context.Context) {
	m.t.Helper()
	if *withMachines {
		m.check(ctx, "install/machines.md", "1. Install")
		m.on(ctx, yours, "scp bin/localsnap_*.deb root@10.0.0.4:")
		m.on(ctx, "10.0.0.4", "apt install ./localsnap_*.deb")
	}
}

// install sets up the cluster of the install page.
func (m *manual) install(ctx context.Context) {
	m.t.Helper()
	m.installPackage(ctx)
	if lab, ok := m.site.(*booted); ok {
		if out, err := lab.command(ctx, "for i in 1 2 3 4; do insert $i sdb; done").CombinedOutput(); err != nil {
			m.t.Fatalf("insert drives: %v\n%s", err, out)
		}
	}
	m.check(ctx, "install/machines.md", "2. Create the cluster")
	m.await(ctx, yours, commander+"localsnap cluster status | grep 'One more server may fail'")
}

// hosts are the machines that the pages name.
var hosts = []string{yours, "10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4", "10.0.0.10"}

// pretended simulates machines with directories and loopback addresses, so it needs no root.
// A machine's paths are mapped into its directory, and units run as the test's user.
type pretended struct {
	dir     string
	network string // takes the place of 10.0.0.
}

// pretendedDevice begins the directories that stand for devices. The default directory stands for /dev/sdb.
const pretendedDevice = "var/lib/localsnap/chunkserver-sd"

func newPretended(t *testing.T) *pretended {
	t.Helper()
	p := &pretended{dir: t.TempDir()}
	for p.network == "" {
		network := fmt.Sprintf("127.%d.%d.", 1+rand.IntN(254), rand.IntN(255)) // own seed: concurrent runs need different networks
		l, err := net.Listen("tcp", network+"1:5555")
		if err == nil {
			p.network = network
			l.Close()
		}
	}
	for _, host := range hosts {
		for _, dir := range []string{"etc/localsnap/tls", "etc/haproxy", "etc/default", "run/haproxy", "var/lib/haproxy", "run/localsnap-gateway", "../mnt/backup"} {
			if err := os.MkdirAll(filepath.Join(p.machine(host), dir), 0o700); err != nil {
				t.Fatal(err)
			}
		}
		if host != yours {
			beginSmall(t, filepath.Join(p.machine(host), "var/lib/localsnap/chunkserver"))
		}
	}
	// localsnap node init and join run systemctl themselves.
	if err := os.WriteFile(filepath.Join(p.dir, "systemctl"), []byte("#!/bin/bash"+preamble+`systemctl "$@"`), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		pids, _ := filepath.Glob(filepath.Join(p.dir, "*", "run", "*.pid"))
		for _, file := range pids {
			end(file)
		}
		if t.Failed() {
			logs, _ := filepath.Glob(filepath.Join(p.dir, "*", "log"))
			for _, log := range logs {
				t.Logf("%s:\n%s", log, Tail(log))
			}
		}
	})
	return p
}

// preamble stands for the programs that work on machines.
const preamble = `
PATH=$PATH:/usr/sbin:/sbin
chown() { test -e "${@: -1}"; }
ssh() { (cd "../${1#root@}" && shift && eval "$*"); }
scp() {
  local file files=()
  for file; do
    case $file in
    root@*:/*) files+=("${file#*:}") ;;
    root@*) file=${file#root@}; files+=("../${file/://}") ;;
    *) files+=("$file") ;;
    esac
  done
  cp "${files[@]}"
}
qemu-nbd() { command qemu-nbd "${@//=run\//=$PWD/run/}"; } # goes on in another directory
systemctl() {
  local do=$1 unit pid; shift
  case "$do $1" in "enable --now") do=start ;; "disable --now") do=stop ;; esac
  for unit; do
    case $unit in
    --now|*.timer) continue ;;
    localsnap-backup) eval "$(sed -n 's|/mnt/|../mnt/|; s|^ExecStart=/usr/bin/||p' "$DEPLOY/systemd/$unit.service")"; continue ;;
    esac
    pid=$(cat "run/$unit.pid" 2>/dev/null || true)
    case $do in stop|restart)
      if [ -n "$pid" ] && kill "$pid" 2>/dev/null; then while test -e "/proc/$pid/exe"; do sleep 0.05; done; fi ;;
    esac
    case $do in
    start|restart)
      start "$unit" & echo $! >"run/$unit.pid"
      while kill -0 $! && ! ready "$unit"; do sleep 0.05; done ;;
    reload) # HAProxy ignores the signal while it starts
      local worker; worker=$(pgrep -n -P "$pid")
      until kill -USR2 "$pid" && sleep 0.5 && test "$(pgrep -n -P "$pid")" != "$worker"; do kill -0 "$pid"; done ;;
    is-active) if test -e "/proc/$pid/exe"; then echo active; else echo inactive; fi ;;
    esac
  done
}
ready() { # stands for the notification that systemd waits for
  local ports=() port
  case $1 in
  haproxy) pgrep -P $! >/dev/null || return; ports=(5555) ;;
  *-gateway) ports=(10809) ;;
  *-node) if grep -q -e '--role=server ' etc/localsnap/node.conf; then ports=(5555); else ports=(10809 5585); fi
    if test -s var/lib/localsnap/server/raft.db; then ports+=(5555); fi ;;
  esac
  for port in "${ports[@]}"; do (: >"/dev/tcp/${PWD##*/}/$port") 2>/dev/null || return; done
}
start() {
  exec </dev/null >>log 2>&1
  if [ "$1" = haproxy ]; then
    set -a; . etc/default/haproxy
    ln -sfn .. etc/haproxy/etc # it resolves relative paths from there
    exec haproxy -W -db -f "$CONFIG"
  fi
  local role=${1#localsnap-}
  role=${role/@/}
  . <(sed 's/=\(.*\)/="\1"/' "etc/localsnap/$role.conf")
  case $1 in *-gateway|*-node) LOCALSNAP_ARGS="--nbd-host=${PWD##*/} $LOCALSNAP_ARGS" ;; esac # all machines share 127.0.0.1
  export $(sed -n 's/^Environment=//p' "$DEPLOY/systemd/${1%@*}.service") PATH
  STATE_DIRECTORY=var/lib/localsnap/$role
  mkdir -p "$STATE_DIRECTORY"
  eval "exec $(sed -n 's|=/var/|=var/|; s|=/run/|=run/|; s|^ExecStart=/usr/bin/||p' "$DEPLOY/systemd/${1%@*}.service")"
}
`

var (
	deviceSteps = regexp.MustCompile(`(?m)^(formatting|mounted) /dev/.*\n`)
	dropsRoot   = regexp.MustCompile(`(?m)^    (user|group|chroot) \S*haproxy\n`)
	addedDrive  = regexp.MustCompile(`(?m)^added drive \S+$`)
)

// adapt allows for drives that are directories with a small store: nothing is formatted or mounted, and
// the command mentions that store.
func (p *pretended) adapt(sample string) string {
	sample = deviceSteps.ReplaceAllString(sample, "")
	return addedDrive.ReplaceAllString(sample, "$0, with the store ...")
}

func (p *pretended) output(ctx context.Context, host, script string) (string, error) {
	deploy, err := filepath.Abs("../deploy")
	if err != nil {
		return "", err
	}
	here := strings.NewReplacer("10.0.0.", p.network, "/etc/", "etc/", "/var/lib/", "var/lib/", "/run/", "run/", "/mnt/", "../mnt/",
		"/usr/share/doc/localsnap/deploy", deploy, " --drive /dev/sdb", "", "/dev/sd", pretendedDevice)
	if os.Getuid() != 0 {
		script = dropsRoot.ReplaceAllString(script, "")
	}
	env := []string{"PATH=" + filepath.Dir(binary) + ":" + p.dir + ":" + os.Getenv("PATH"), "DEPLOY=" + deploy,
		"LOCALSNAP_CONFIG_DIR=etc/localsnap", "LOCALSNAP_DATA_DIR=var/lib/localsnap"}
	if host != yours { // commands find the server of a real machine by themselves
		env = append(env, "LOCALSNAP_SOCKET=var/lib/localsnap/server/admin.sock")
	}
	return run(ctx, p.machine(host), "env", append(env, "bash", "-c", preamble+here.Replace(script))...)
}

func (p *pretended) machine(host string) string {
	if host == yours {
		return filepath.Join(p.dir, "yours")
	}
	return filepath.Join(p.dir, strings.Replace(host, "10.0.0.", p.network, 1))
}

func (p *pretended) kill(host, role string) error {
	return end(filepath.Join(p.machine(host), "run", "localsnap-"+role+".pid"))
}

// end kills the process whose id is in a file.
func end(file string) error {
	text, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil {
		return err
	}
	if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	return wait(ctx, "the end of "+file, func() (bool, error) {
		_, err := os.Stat(fmt.Sprintf("/proc/%d/exe", pid))
		return err != nil, nil
	})
}
