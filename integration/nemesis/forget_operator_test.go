package nemesis

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// awaitRecovery follows doctor's advice until all servers and replicas work.
func (f *forgetfulFleet) awaitRecovery() {
	f.t.Helper()
	const consultEvery = 4 * time.Second
	var findings []doctor.Finding
	defer func() {
		for _, finding := range findings {
			f.t.Logf("doctor: %s: %s", finding.What, finding.Do)
		}
	}()

	consulted := time.Now()
	polltest.AwaitWithin(f.t, 3*patient, "the cluster to recover", func() bool {
		time.Sleep(time.Second / 2) // many clusters share the CPU
		if time.Since(consulted) > consultEvery {
			findings = f.consultDoctor()
			_ = slices.ContainsFunc(findings, f.follow) // one remedy outdates the other findings
			consulted = time.Now()
		}
		return f.hasRecovered()
	})
	findings = nil
}

func (f *forgetfulFleet) hasRecovered() bool {
	recovering := func(c client.Chunkserver) bool { return !c.Connected || len(c.Behind)+c.Gaps+c.Unscrubbed > 0 }
	if drives := f.listDrives().Chunkservers; len(drives) < 3 || slices.ContainsFunc(drives, recovering) {
		return false
	}

	ctx, cancel := context.WithTimeout(f.t.Context(), 3*time.Second)
	defer cancel()
	servers, _ := f.api.ListServers(ctx, client.ListServersRequest{})
	restore, err := f.api.ListRestoredAccess(ctx, client.RestoredAccessRequest{})
	accepted := err == nil && restore.Unaccepted == nil
	return accepted && servers.MayFail == 1 && f.inSync()
}

// listDrives returns an empty reply if there is no leader.
func (f *forgetfulFleet) listDrives() client.ChunkserversReply {
	ctx, cancel := context.WithTimeout(f.t.Context(), 3*time.Second)
	defer cancel()
	reply, _ := f.api.ListChunkservers(ctx, client.ListChunkserversRequest{})
	return reply
}

// consultDoctor runs doctor on the first machine.
func (f *forgetfulFleet) consultDoctor() (findings []doctor.Finding) {
	out, _ := exec.CommandContext(f.t.Context(), f.program, "doctor", "--json", "--user=root", "--data", f.servers[0].dir, "--servers", f.addresses()).Output() // it exits with 1
	must(f.t, json.Unmarshal(out, &findings))
	return findings
}

// follow executes the steps of a finding that needs an operator, and reports whether it is such a one.
func (f *forgetfulFleet) follow(finding doctor.Finding) bool {
	if finding.Check == "restored access" {
		if err := f.shell("localsnap cluster accept-access --yes"); err != nil { // the next consultation repeats it
			f.t.Log(err)
		}
		return true
	}
	if finding.Check == "rolled-back" {
		finding = f.afterAMinute(finding)
	}
	for _, remedy := range []string{"copyset accept-loss", "cluster restore BACKUP", "cluster restore /", "cluster remove-dead", "set its files aside"} {
		needed := finding.Check == "rolled-back" || strings.Contains(finding.Do, "set its files aside")
		if !needed || !strings.Contains(finding.Do, remedy) {
			continue
		}

		f.t.Logf("doctor: %s: %s", finding.What, finding.Why)
		f.remedies[strings.TrimSuffix(remedy, " /")] = true
		for _, step := range finding.Actions {
			if step.If != "" { // the others inspect the machines
				f.execute(step)
			}
		}
		return true
	}
	return false
}

// afterAMinute returns a finding about the drives as doctor prints it once it has lasted a minute. Until then, doctor
// withholds the steps that give up data. The wait would double the time of the test.
func (f *forgetfulFleet) afterAMinute(finding doctor.Finding) doctor.Finding {
	ctx, cancel := context.WithTimeout(f.t.Context(), 3*time.Second)
	defer cancel()
	drives := f.listDrives()
	copysets, err := f.api.ListCopysets(ctx, client.ListCopysetsRequest{})
	booting := slices.ContainsFunc(drives.Chunkservers, func(c client.Chunkserver) bool { return !c.Connected })
	if err != nil || booting {
		return finding
	}

	for _, aged := range doctor.Judge(&doctor.Evidence{Now: time.Now(), Fleet: drives, Pool: copysets}) { // no finding is recent without Watch
		if aged.Key == finding.Key {
			return aged
		}
	}
	return finding
}

func (f *forgetfulFleet) execute(step doctor.Action) {
	f.t.Log("step:", step)
	named := slices.IndexFunc(f.servers, func(n *process) bool { return slices.Contains(step.On, n.name) })
	node := f.servers[max(0, named)]
	switch {
	case step.Do == doctor.Stop:
		node.stop()
	case step.Do == doctor.Start:
		node.start()
	case strings.HasSuffix(step.Command, " --dry-run"), strings.HasSuffix(step.Command, " --salvage"):
		// This operator always chooses the backup, which is the oldest source.
	case step.Do == doctor.AcceptLoss:
		if err := f.shell(step.Command + " --confirm"); err != nil { // the cluster may have changed, so ask doctor again
			f.t.Log(err)
		}
	case step.Command != "":
		must(f.t, f.shell(step.Command))
	}
}

// shell runs a command as the cluster's administrator, in the directory that has the backup of the metadata.
func (f *forgetfulFleet) shell(command string) error {
	ctx, cancel := context.WithTimeout(f.t.Context(), 2*patient)
	defer cancel()
	cmd := exec.CommandContext(ctx, "sh", "-c", command)
	cmd.Dir = f.dir
	cmd.Env = append(os.Environ(), "PATH="+filepath.Dir(f.program)+":"+os.Getenv("PATH"), "LOCALSNAP_USER=root", "LOCALSNAP_SERVERS="+f.addresses())
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w\n%s", command, err, out)
	}
	return nil
}

// awaitReportOf waits until the leader lists some blocks as unreadable, and checks that doctor reports that.
func (f *forgetfulFleet) awaitReportOf(blocks []int) {
	polltest.AwaitWithin(f.t, patient, fmt.Sprint("the leader to list the unreadable blocks ", blocks), func() bool {
		time.Sleep(time.Second / 2)
		ranges := f.listDrives().Unreadable
		return !slices.ContainsFunc(blocks, func(block int) bool {
			at := offsetOfBlock(block)
			return !slices.ContainsFunc(ranges, func(r client.UnreadableRange) bool { return r.Offset <= at && at < r.Offset+r.Length })
		})
	})
	if !slices.ContainsFunc(f.consultDoctor(), func(finding doctor.Finding) bool { return finding.Check == "lost-data" }) {
		f.t.Fatalf("doctor does not report the unreadable blocks %v", blocks)
	}
}

// acceptOlderBlocks fills unreadable ranges with the older blocks that a replica retains, and reports whether there were
// any. doctor prints this command on the same condition, but only after a minute.
func (f *forgetfulFleet) acceptOlderBlocks() bool {
	if !slices.ContainsFunc(f.listDrives().Unreadable, func(r client.UnreadableRange) bool { return r.Retained }) {
		return false
	}
	f.remedies["accept-loss --volume"] = true
	must(f.t, f.shell("localsnap copyset accept-loss --confirm --volume "+stampsVolume))
	return true
}

// discardUnreadable rewrites each chunk with an unreadable range, as doctor advises. Replicas that lack an index record
// cannot be compared.
func (f *forgetfulFleet) discardUnreadable() {
	chunks := make(map[uint64]bool)
	for _, r := range f.listDrives().Unreadable {
		for index := r.Offset / chunk.Size; index*chunk.Size < r.Offset+r.Length; index++ {
			chunks[index] = true
		}
	}
	if len(chunks) == 0 {
		return
	}

	name := fmt.Sprint("discard", time.Now().Unix())
	f.withDisk(0, func(d *disk) {
		f.snapshot(stampsVolume, name) // its deletion purges the older layers
		for index := range chunks {
			must(f.t, d.clear(nbdZero, index*chunk.Size, chunk.Size))
		}
		must(f.t, f.blocks.writeAll(d, func(block int) bool { return chunks[offsetOfBlock(block)/chunk.Size] }))
	})
	f.removeSnapshot(stampsVolume, name)
}

// checkBlame checks that the cluster accuses no honest drive.
func (f *forgetfulFleet) checkBlame(b blackout) {
	for _, c := range f.listDrives().Chunkservers {
		machine := slices.IndexFunc(f.servers, func(n *process) bool { return n.name == c.Host })
		if c.Forgetful && !slices.Contains(b.forgetful, machine) {
			f.t.Errorf("the honest drive of %s is said to have lost writes", c.Host)
		}
	}
}
