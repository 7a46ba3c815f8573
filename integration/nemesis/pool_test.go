package nemesis

import (
	"context"
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/integration"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// TestPoolsAreIndependent fills the disks of one pool, and then kills them. Volumes of the other pool
// keep all their functions, also under a leader that has never seen those disks.
func TestPoolsAreIndependent(t *testing.T) {
	needLong(t)
	f := startFleet(t, layout{chunkservers: 3, gateways: 1})
	var others []*process
	for i := range 2 {
		c := f.newProcess(fmt.Sprint("hdd", i+1))
		mountSmall(t, c.dir, "ext4")
		t.Cleanup(c.kill) // before its disk goes
		data := filepath.Join(c.dir, "data")
		must(t, integration.BeginSmall(data))
		c.args = []string{"chunkserver", "--insecure", "--class=hdd", "--data=" + data, "--listen=" + c.address + ":" + chunkPort, "--servers=" + f.addresses()}
		c.start()
		others = append(others, c)
	}
	f.createVolume(stampsVolume)
	f.until("pool create archive --class hdd --replicas 2", "created pool")
	must(t, f.api.CreateFile(t.Context(), client.CreateFileRequest{User: user, File: "/old", Size: 1, PoolSet: "archive"}))
	old := f.open(f.gateways[0], "/old")
	data := []byte(strings.Repeat("x", sectorSize))
	must(t, old.writeAt(data, 0))
	f.snapshot("/old", "doomed")
	stamps, ledger := f.open(f.gateways[0], stampsVolume), newLedger()

	unaffected := func(health string) {
		t.Helper()
		f.until("pool list", `(?m)^archive .* `+health)
		w := startWriter(t, stamps, ledger, 2)
		defer w.stop()
		w.goOn()
		clone := "/while-" + health
		f.snapshot(stampsVolume, health)
		f.cli("clone create " + stampsVolume + "@" + health + " " + clone)
		f.cli("clone flatten " + clone + " --wait")
		f.cli("snapshot diff " + stampsVolume + "@" + health)
		w.goOn()
		w.stop()
		w.checkAll()
		checkStall(t, "the other pool is "+health, w.longest(), silenceLimit)
		f.cli("volume create /new-" + health + " 1G")
		f.cli("volume space " + stampsVolume)
		f.until("pool list", `(?m)^default .* ([5-8]\.\d) MiB .* healthy`)
		f.removeSnapshot(stampsVolume, health)
		f.cli("volume delete --now " + clone)
		f.until("pool list", `(?m)^default .* 4\.0 MiB .* healthy`) // the writer's sectors
		t.Log(f.until("doctor", "pool archive is "+health))
	}

	for _, c := range others {
		must(t, fillDisk(c.dir))
	}
	f.until("pool list", `(?m)^archive .* full`)
	failed := make(chan error, 1)
	go func() { failed <- old.writeAt(data, chunk.Size) }() // the gateway retries it for a while
	unaffected("full")
	if err := <-failed; err == nil {
		t.Error("a write to the full pool succeeded")
	}

	for _, c := range others {
		c.kill()
	}
	f.removeSnapshot("/old", "doomed") // a purge that cannot finish
	leader := f.leader()
	leader.kill()
	leader.start()
	go func() { failed <- old.writeAt(data, chunk.Size) }()
	unaffected("unavailable")
	f.until("status", `(?m)^archive +unavailable +2 +1.0 GiB +- `)

	for _, c := range others {
		must(t, emptyDisk(c.dir))
		c.start()
	}
	f.until("pool list", `(?m)^archive .* healthy`)
	must(t, <-failed)
	f.verify()
}

// try runs a localsnap command against the fleet.
func (f *fleet) try(command string) (string, error) {
	ctx, cancel := context.WithTimeout(f.t.Context(), patient)
	defer cancel()
	return run(ctx, "", f.program, append(strings.Fields(command), "--user="+user, "--servers="+f.addresses())...)
}

// cli runs a command that must succeed.
func (f *fleet) cli(command string) {
	f.t.Helper()
	_, err := f.try(command)
	must(f.t, err)
}

// until repeats a command until its output matches a regular expression, and returns that output.
func (f *fleet) until(command, pattern string) (out string) {
	f.t.Helper()
	want := regexp.MustCompile(pattern)
	defer func() {
		if !want.MatchString(out) {
			f.t.Logf("%s: %s", command, out)
		}
	}()
	polltest.AwaitWithin(f.t, patient, fmt.Sprintf("%s to print %q", command, pattern), func() bool {
		time.Sleep(300 * time.Millisecond)
		out, _ = f.try(command)
		return want.MatchString(out)
	})
	return out
}
