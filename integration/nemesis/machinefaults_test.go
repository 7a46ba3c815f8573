package nemesis

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// This file plants the faults of TestDiagnoses.

// systemDiskSize is the size of a node's system disk, in bytes.
const systemDiskSize = 128 << 20

// mountDisks gives a node a gateway, a small system disk, and a data drive of its own.
func (p *process) mountDisks() {
	drive, mountPoint := p.dir+".drive", filepath.Join(p.dir, "chunkserver")
	must(p.t, syscall.Mount("tmpfs", p.dir, "tmpfs", 0, fmt.Sprint("size=", systemDiskSize)))
	p.t.Cleanup(func() { syscall.Unmount(p.dir, syscall.MNT_DETACH) })
	must(p.t, errors.Join(os.Mkdir(drive, 0o700), os.Mkdir(mountPoint, 0o700)))
	must(p.t, syscall.Mount(drive, mountPoint, "", syscall.MS_BIND, ""))
	p.args = append(p.args, "--role=gateway", "--nbd-socket="+p.dir+".sock")
}

// reboot kills a node, calls change, and starts the node as if under another kernel.
func (p *process) reboot(change func() error) {
	p.kill()
	must(p.t, os.WriteFile(filepath.Join(p.dir, "gateway", "origin"), []byte("an earlier boot"), 0o600))
	must(p.t, change())
	p.start()
}

// fillSystemDisk writes a log that leaves only some bytes free.
func (p *process) fillSystemDisk(left int) error {
	var disk syscall.Statfs_t
	if err := syscall.Statfs(p.dir, &disk); err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(p.dir, "syslog"), make([]byte, int(disk.Bavail)*int(disk.Bsize)-left), 0o600)
}

// rejectReports gives a running node a certificate that lacks one of its roles, and breaks the connection for its reports.
func rejectReports(f watchedFleet, n *process) {
	t := f.t
	f.command("cert node %s --ca %s/ca --role server,chunkserver --host %s --out %s.new", n.name, f.dir, n.address, n.dir)
	for _, file := range []string{"server-cert.pem", "server-key.pem"} {
		must(t, os.Rename(filepath.Join(n.dir+".new", file), filepath.Join(n.dir+".tls", file)))
	}
	polltest.AwaitWithin(t, patient, "ss to close the node's connections", func() bool {
		closed, err := run(t.Context(), "", "ip", "netns", "exec", n.name, "ss", "--kill", "-Htn", "state", "established", "dport", "5555")
		return err == nil && closed != ""
	})
}

func (p *process) unmountDrive() error {
	return syscall.Unmount(filepath.Join(p.dir, "chunkserver"), syscall.MNT_DETACH)
}

// loseTime sets the machine's clock far back, as a dead battery does.
func (p *process) loseTime() error {
	const year = 365 * 24 * time.Hour
	p.clockOffset = -30*year - time.Hour
	return nil
}

// useName makes a DNS name the address of a node. All hosts resolve it through a file that covers /etc/hosts, which
// only this test program's mount namespace sees.
func useName(f watchedFleet, n *process) {
	name := n.name + ".test"
	must(f.t, f.publish(name, n.address))
	must(f.t, syscall.Mount(f.hostsFile(), "/etc/hosts", "", syscall.MS_BIND, ""))
	f.t.Cleanup(func() { syscall.Unmount("/etc/hosts", syscall.MNT_DETACH) })
	n.address = name
}

func (f watchedFleet) hostsFile() string { return filepath.Join(f.dir, "hosts") }

func (f watchedFleet) publish(name, address string) error {
	return os.WriteFile(f.hostsFile(), fmt.Appendf(nil, "127.0.0.1 localhost\n%s %s\n", address, name), 0o644)
}

// readdress replaces the address of a running machine, as DHCP does.
func (p *process) readdress(address string) error {
	return errors.Join(ip("-n", p.name, "addr", "flush", "dev", "eth0"), ip("-n", p.name, "addr", "add", address+"/24", "dev", "eth0"))
}

// changeAddress gives a node another address, and its name follows. It returns when another node has connected to the drive there.
func changeAddress(f watchedFleet, n *process) {
	t, moved := f.t, f.address(33)
	must(t, n.readdress(moved))
	must(t, f.publish(n.address, moved))
	polltest.AwaitWithin(t, patient, "a connection to the new address", func() bool {
		accepted, err := run(t.Context(), "", "ip", "netns", "exec", n.name, "ss", "-Htn", "state", "established", "src", moved+":"+chunkPort)
		return err == nil && accepted != ""
	})
}

// shareInterface gives a node a storage address on its main interface.
func shareInterface(f watchedFleet, n *process) {
	second := f.address(103)
	must(f.t, ip("-n", n.name, "addr", "add", second+"/24", "dev", "eth0"))
	out := f.command("node set --data-dir %s --storage-address %s", n.dir, second)
	if !strings.Contains(out, "warning: both networks leave this machine through the interface eth0") {
		f.t.Errorf("node set does not warn: %s", out)
	}
}

// delayDrives cuts the power of all nodes while a volume is open. They return before their drives.
func delayDrives(f watchedFleet, n *process) {
	t := f.t
	f.command("volume create /v 1G %s", f.asAdmin())
	must(t, f.openAt(n.dir+".sock", "/v").writeAt(make([]byte, 4096), 0))
	for _, node := range f.servers {
		node.kill()
	}
	for _, node := range f.servers {
		node.reboot(node.unmountDrive)
	}
	polltest.AwaitWithin(t, patient, "the refusal to name the drives", func() bool {
		d, err := openDisk(n.dir+".sock", "/v")
		if err == nil {
			d.close()
			t.Fatal("the volume opens without its drives")
		}
		if strings.Contains(err.Error(), "elsewhere") {
			t.Fatalf("the refusal names a false cause: %v", err)
		}
		return strings.Contains(err.Error(), "some drives of the volume are not up")
	})
}
