package nemesis

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/integration"
	"github.com/localsnap/localsnap/integration/testkit/pages"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// A site is the cluster of docs/install/two-machines.md, with a client that writes through one of its
// gateways. Each machine is a network namespace that runs localsnap node.
type site struct {
	*fleet
	m1, m2, witness *process

	ledger *ledger
	writer *writer // nil while there is no client
}

// siteShell replaces the programs by which the page's commands leave the operator's machine. The
// test runs in a network namespace of its own, and starts the nodes itself.
const siteShell = `set -euo pipefail
cd "$SITE"
export PATH=$SITE/bin:$PATH:/usr/sbin:/sbin
ssh() {
  local machine=$SITE/${1#root@}; shift
  LOCALSNAP_TLS= LOCALSNAP_SERVERS= LOCALSNAP_CONFIG_DIR=$machine/etc LOCALSNAP_DATA_DIR=$machine/data ip netns exec "$(cat "$machine/netns")" "$@"
}
if test -f exports; then . ./exports; fi
`

// siteSystemctl leaves a mark when a command starts the node's unit.
const siteSystemctl = `#!/bin/sh
if [ "$1" = restart ]; then touch "$LOCALSNAP_CONFIG_DIR/started"; fi
`

func startSite(t *testing.T) *site {
	t.Helper()
	needLong(t)
	f := &fleet{network: newNetwork(t), dir: t.TempDir(), program: os.Getenv(binaryVariable)}
	s := &site{fleet: f, m1: f.newProcess("m1"), m2: f.newProcess("m2"), witness: f.newProcess("witness"), ledger: newLedger()}
	must(t, os.Mkdir(filepath.Join(f.dir, "bin"), 0o755))
	must(t, os.Symlink(f.program, filepath.Join(f.dir, "bin", "localsnap")))
	must(t, os.WriteFile(filepath.Join(f.dir, "bin", "systemctl"), []byte(siteSystemctl), 0o755))
	for _, m := range s.machines() {
		must(t, os.Symlink(m.dir, filepath.Join(f.dir, m.address)))
		must(t, os.WriteFile(filepath.Join(m.dir, "netns"), []byte(m.host.name), 0o644))
		must(t, os.MkdirAll(filepath.Join(m.dir, "etc", "tls"), 0o700))
		must(t, os.Mkdir(filepath.Join(m.dir, "data"), 0o755))
		if m != s.witness {
			must(t, integration.BeginSmall(filepath.Join(m.dir, "data", "chunkserver")))
		}
	}
	t.Cleanup(s.abandon)
	var output string
	for _, line := range s.commands("install/two-machines.md", "Install") {
		output += s.install(line) + "\n"
	}
	must(t, s.example("install/two-machines.md", "Install").Check(output))
	s.settle()
	return s
}

// install runs a command, and meanwhile starts the node that the command waits for. It returns the output.
func (s *site) install(line string) (out string) {
	s.t.Helper()
	failure := make(chan error, 1)
	go func() {
		var err error
		out, err = s.sh(line)
		if err != nil {
			err = fmt.Errorf("%s: %s", line, out)
		}
		failure <- err
	}()
	polltest.AwaitWithin(s.t, 3*patient, line, func() bool {
		s.startEnrolled()
		return len(failure) > 0
	})
	must(s.t, <-failure)
	return out
}

func (s *site) machines() []*process { return []*process{s.m1, s.m2, s.witness} }

// commands returns the lines of the sh blocks below a heading of a page.
func (s *site) commands(page, heading string) (lines []string) {
	script := strings.ReplaceAll(s.example(page, heading).Script, "10.0.0.", strings.TrimSuffix(s.address(0), "0"))
	for line := range strings.Lines(script) {
		if line = strings.TrimSpace(line); line != "" && line[0] != '#' {
			lines = append(lines, line)
		}
	}
	return lines
}

// example returns all blocks below a heading of a page as one.
func (s *site) example(page, heading string) pages.Example {
	s.t.Helper()
	examples, err := pages.Read(filepath.Join("../../docs", page), heading)
	must(s.t, err)
	return pages.Join(examples)
}

// sh runs a command on the operator's machine. Exported variables persist.
func (s *site) sh(line string) (string, error) {
	ctx, cancel := context.WithTimeout(s.t.Context(), 2*patient)
	defer cancel()
	if strings.HasPrefix(line, "export ") {
		line += "; export -p | grep LOCALSNAP_ >exports"
	}
	return run(ctx, "", "env", "SITE="+s.dir, "bash", "-c", siteShell+line)
}

func (s *site) must(line string) string {
	s.t.Helper()
	out, err := s.sh(line)
	if err != nil {
		s.t.Fatalf("%s: %s", line, out)
	}
	return out
}

// until repeats a command until its output contains want, and returns that output.
func (s *site) until(line, want string) (out string) {
	s.t.Helper()
	defer func() {
		if !strings.Contains(out, want) {
			s.t.Logf("%s: %s", line, out)
		}
	}()
	polltest.AwaitWithin(s.t, 2*patient, fmt.Sprintf("%s to print %q", line, want), func() bool {
		out, _ = s.sh("sleep 0.3; " + line)
		return strings.Contains(out, want)
	})
	return out
}

// startEnrolled starts the nodes that have just been configured, as their unit would.
func (s *site) startEnrolled() {
	for _, m := range s.machines() {
		if _, err := os.Stat(filepath.Join(m.dir, "etc", "started")); err != nil || m.cmd != nil {
			continue
		}
		config, err := os.ReadFile(filepath.Join(m.dir, "etc", "node.conf"))
		must(s.t, err)
		m.args = []string{"node", "--data=" + filepath.Join(m.dir, "data"), "--nbd-socket=" + socket(m)}
		for line := range strings.Lines(string(config)) {
			_, flags, _ := strings.Cut(line, "=")
			m.args = append(m.args, strings.Fields(flags)...)
		}
		m.start()
		if m == s.m1 {
			s.until("localsnap chunkserver list", "connected") // the page calls it chunkserver 1
		}
	}
}

// settle waits until the cluster tolerates a failure again.
func (s *site) settle() {
	s.t.Helper()
	s.until("localsnap cluster status", "One more server may fail")
	s.must("localsnap copyset list --wait")
}

// lead makes a machine's server the leader.
func (s *site) lead(m *process, name string) {
	s.t.Helper()
	s.until(fmt.Sprintf("localsnap cluster transfer --to %s || true; localsnap cluster status | grep %s: | grep -ow leader", name, m.address), "leader\n")
	s.settle()
}

// inSync returns the chunkservers that have any in-sync replica.
func (s *site) inSync() map[uint64]bool {
	var copysets []client.Copyset
	must(s.t, json.Unmarshal([]byte(s.must("localsnap copyset list --json")), &copysets))
	ids := make(map[uint64]bool)
	for _, set := range copysets {
		for _, m := range set.Members {
			if m.State == client.MemberInSync {
				ids[m.Chunkserver] = true
			}
		}
	}
	return ids
}

// use moves the client to a machine's gateway. It checks that every acknowledged write is there, and
// that writes continue.
func (s *site) use(m *process) {
	s.t.Helper()
	s.abandon()
	d := s.open(m, "/disk")
	(&writer{t: s.t, disk: d, ledger: s.ledger, volume: 1, size: d.size}).checkAll()
	s.writer = startWriter(s.t, d, s.ledger, 4)
	s.writer.goOn()
}

// abandon disconnects the client, with whatever it has in flight.
func (s *site) abandon() {
	if s.writer != nil {
		s.writer.mayFail.Store(true)
		s.writer.disk.close()
		s.writer.stop()
		s.writer = nil
	}
}

// fail cuts a machine's power.
func (s *site) fail(m *process) {
	s.writer.mayFail.Store(true) // use checks the data
	m.kill()
}

// strand fails m2, writes on m1 alone, fails m1, and restarts the stale m2.
func (s *site) strand() {
	s.t.Helper()
	s.m2.kill()
	s.use(s.m1)
	s.until("localsnap doctor", "are on one drive only")
	s.fail(s.m1)
	s.m2.start()
	s.until("localsnap doctor", "have been stale since")
	s.until("localsnap chunkserver list | grep -c connected", "1")
	if ids := s.inSync(); ids[2] {
		s.t.Fatal("a stale replica is in sync")
	}
}

// end checks the data and compares the replicas.
func (s *site) end() {
	s.t.Helper()
	s.writer.stop()
	s.writer.checkAll()
	s.settle()
	s.until("localsnap copyset verify && echo verified", "verified")
}

// TestStaleMachineReturnsFirst follows docs/protect/lost-replicas.md. No write is lost until the operator
// accepts that.
func TestStaleMachineReturnsFirst(t *testing.T) {
	s := startSite(t)
	s.use(s.m1)
	s.strand()
	s.m1.start()
	s.use(s.m2)
	s.end()

	before, err := s.writer.all(s.writer.disk)
	must(t, err)
	s.abandon()
	s.strand()
	commands := s.commands("protect/lost-replicas.md", "The current replica is lost")
	s.until("localsnap doctor", "localsnap copyset accept-loss 1") // once the fault has lasted for a minute
	s.until(commands[0], "/disk")                                  // a new leader first waits for m1 to register
	if out, err := s.sh(commands[0]); err == nil || !strings.Contains(out, "/disk") || s.inSync()[2] {
		t.Fatalf("%s must list the volume, change nothing and fail:\n%s", commands[0], out)
	}
	must(t, s.example("protect/lost-replicas.md", "The current replica is lost").Check(s.must(commands[1])))
	s.abandon()
	d := s.open(s.m2, "/disk")
	w := &writer{t: t, volume: 1, size: d.size}
	if after, err := w.all(d); err != nil || !maps.Equal(before, after) {
		t.Fatalf("the volume is not as it was when m2 failed: %v", err)
	}
	d.close()
	for sector, op := range before {
		s.ledger.known[sector] = known{op, s.ledger.moment()}
	}
	s.use(s.m2)
	s.m1.start() // its history was abandoned
	s.end()
}

// TestTwoMachines fails each machine and cuts each link of docs/install/two-machines.md under load.
func TestTwoMachines(t *testing.T) {
	s := startSite(t)
	s.use(s.m1)
	for _, failure := range []struct{ of, client *process }{{s.witness, s.m1}, {s.m1, s.m2}, {s.m2, s.m1}} {
		t.Logf("%s fails", failure.of.name)
		s.fail(failure.of)
		s.use(failure.client)
		failure.of.start()
		s.settle()
	}
	for _, cut := range []struct {
		a, b, leader *process
		leaderName   string
		survivor     *process
		inSync       map[uint64]bool
	}{
		{s.m1, s.m2, s.witness, "m3", s.m1, map[uint64]bool{1: true}},
		{s.m1, s.m2, s.m2, "m2", s.m2, map[uint64]bool{2: true}},
		{s.m1, s.witness, s.witness, "m3", s.m2, map[uint64]bool{2: true}},
		{s.m2, s.witness, s.m1, "m1", s.m1, map[uint64]bool{1: true, 2: true}},
	} {
		t.Logf("the link between %s and %s is cut while %s leads", cut.a.name, cut.b.name, cut.leader.name)
		s.lead(cut.leader, cut.leaderName)
		s.writer.mayFail.Store(true)
		must(t, cut.a.cutFrom(cut.b.host))
		polltest.AwaitWithin(t, patient, fmt.Sprint("exactly these chunkservers to be in sync: ", cut.inSync), func() bool { return maps.Equal(s.inSync(), cut.inSync) })
		s.use(cut.survivor)
		must(t, cut.a.heal())
		s.settle()
	}
	s.use(s.m1)
	s.end()
}

// TestOnlyReplicaIsLost loses a disk of a pool with one replica.
func TestOnlyReplicaIsLost(t *testing.T) {
	s := startSite(t)
	s.must("localsnap pool create scratch --replicas 1 && localsnap volume create /scratch 1G --poolset scratch")
	const chunks, chunkSize = 64, 16 << 20
	data := []byte(strings.Repeat("x", sectorSize))
	d := s.open(s.m1, "/scratch")
	for i := range uint64(chunks) {
		must(t, d.writeAt(data, i*chunkSize))
	}
	s.m2.kill()
	s.until("localsnap doctor", "localsnap copyset recreate 2")
	recreated := s.must(s.commands("protect/lost-replicas.md", "No replica is left")[0])
	must(t, s.example("protect/lost-replicas.md", "No replica is left").Check(recreated))
	polltest.AwaitWithin(t, patient, "the old client to be fenced", func() bool { return d.writeAt(data, 0) != nil })
	d.close()
	polltest.AwaitWithin(t, 3*patient, "the gateway to stop rejecting the fenced client", func() bool {
		time.Sleep(time.Second)
		next, err := openDisk(socket(s.m1), "/scratch")
		d = next
		return err == nil
	})

	failed := 0
	for i := range uint64(chunks) {
		got := make([]byte, sectorSize)
		if err := d.readAt(got, i*chunkSize); err != nil {
			failed++
		} else if string(got) != string(data) {
			t.Fatalf("chunk %d reads as %q", i, got[:8])
		}
	}
	if failed == 0 || failed == chunks {
		t.Errorf("%d of %d chunks return errors", failed, chunks)
	}
	d.close()
	if out, err := s.sh("localsnap volume export /scratch image"); err == nil {
		t.Errorf("a volume with lost chunks was exported:\n%s", out)
	}
	s.until("localsnap volume delete /scratch && echo deleted", "deleted")
	s.must("localsnap volume create /new 1G --poolset scratch")
	d = s.open(s.m1, "/new")
	for i := range uint64(chunks) {
		must(t, d.writeAt(data, i*chunkSize))
	}
}
