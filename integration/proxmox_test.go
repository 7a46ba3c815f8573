package integration

import (
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/integration/internal/qemu"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/testneed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// TestProxmox calls the storage plugin under perl -T, in the order in which Proxmox does. It goes through
// Proxmox's own PVE::Storage if that is installed or on PERL5LIB, and otherwise through a stand-in. It
// reads no guests and changes no storage of a real node.
func TestProxmox(t *testing.T) {
	tier.Long(t)
	need(t, "perl", "unshare", "nsenter", "nbdfuse", "nbdinfo", "qemu-nbd", "qemu-system-x86_64", "gcc")
	testneed.Root(t)
	t.Parallel()
	c := start(t, t.TempDir())
	for name, scenario := range map[string]func(p *pveCluster, a, b, c *pveNode){
		"disks": pveDisks, "snapshots": pveSnapshots, "templates": pveTemplates, "streams": pveStreams, "migration": pveMigration,
		"guest": pveGuest, "recovery": pveRecovery, "guards": pveGuards, "killed": pveKilled, "borrowed": pveBorrowed, "fleecing": pveFleecing,
		"replugged": pveReplugged, "restored": pveRestored, "protected": pveProtected,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := newPVECluster(t, c, "a", "b", "c")
			p.place(100, p.nodes[0], "memory: 512\n\n[old]\nlock: migrate\n")
			scenario(p, p.nodes[0], p.nodes[1], p.nodes[2])
		})
	}
}

// awaitPurge waits until the storage has no deleted disks left outside /RecycleBin.
func (p *pveCluster) awaitPurge() {
	p.Helper()
	polltest.Await(p.T, "the deletion of the snapshots", func() bool {
		found, err := p.api.ListFile(p.Context(), client.ListFileRequest{User: "root", Dir: p.dir + "/deleted"})
		return err == nil && found.TotalCount == 0
	})
}

func pveDisks(p *pveCluster, a, b, _ *pveNode) {
	var info map[string]struct{ Active, Shared, Avail uint64 }
	a.must(json.Unmarshal(a.call("storage_info")[0], &info))
	if s := info["ls"]; s.Active != 1 || s.Shared != 1 || s.Avail == 0 {
		p.Errorf("status: %+v", s)
	}
	a.wantList()
	efi := a.want("ls:vm-100-disk-0", "vdisk_alloc", "ls", 100, "raw", nil, 528)
	a.want("540672", "volume_size_info", efi)
	a.refuses("already exists", "vdisk_alloc", "ls", 100, "raw", "vm-100-disk-0", 528)
	a.refuses("invalid volume name", "vdisk_alloc", "ls", 100, "raw", "vm-101-disk-0", 528)
	a.refuses("invalid volume name", "vdisk_alloc", "ls", 100, "raw", "vm-100-a b", 528)
	a.refuses("use raw", "vdisk_alloc", "ls", 100, "qcow2", nil, 528)

	// Cloud-init asks for the path, activates and asks for the size before it allocates.
	const cloudinit = "ls:vm-100-cloudinit"
	a.want("/dev/disk/by-localsnap"+p.path(cloudinit), "path", cloudinit)
	a.refuses("does not exist", "activate_volumes", []string{cloudinit})
	a.refuses("does not exist", "volume_size_info", cloudinit)
	a.want(cloudinit, "vdisk_alloc", "ls", 100, "raw", "vm-100-cloudinit", 4095)
	a.want("4194304", "volume_size_info", cloudinit)
	group, err := p.api.GetGroups(p.Context(), client.GroupsRequest{User: "root", File: p.path(efi), Page: client.Page{Limit: 9}})
	if err != nil || group.TotalCount != 2 {
		p.Errorf("the group of guest 100 has %+v, %v; want both disks", group.FileInfos, err)
	}

	a.want(a.text("path", efi), "map_volume", efi)
	a.activate(efi)
	a.write(efi, 1)
	a.call("unmap_volume", efi)
	a.deactivate(efi)
	p.wantHolders(efi, "")
	a.call("volume_resize", cloudinit, 5<<20+1024, 0)
	a.want(fmt.Sprint(5<<20+4096), "volume_size_info", cloudinit)
	a.refuses("cannot shrink", "volume_resize", cloudinit, 4<<20, 0)

	// Proxmox leaves volumes active, also on other nodes.
	b.activate(efi)
	moved := a.want("ls:vm-101-disk-0", "rename_volume", efi, 101)
	a.refuses("already exists", "rename_volume", cloudinit, 101, "vm-101-disk-0")
	a.activate(moved)
	a.wantData(1, moved)
	a.want(efi, "vdisk_alloc", "ls", 100, "raw", nil, 528)
	b.activate(efi) // its old device belongs to the renamed volume
	b.wantData(0, efi)

	// A restore reuses the name at once, although the snapshots take time to delete.
	a.call("volume_snapshot", moved, "kept")
	b.call("vdisk_free", moved) // guest 101 does not exist
	b.want(moved, "vdisk_alloc", "ls", 101, "raw", nil, 528)
	a.activate(moved)
	a.wantData(0, moved)
	p.awaitPurge()
	state := a.text("vdisk_alloc", "ls", 100, "raw", "vm-100-state-s", 1024)
	for _, volid := range []string{state, cloudinit, cloudinit} {
		a.call("vdisk_free", volid)
	}
	a.wantList(efi, moved)
	bin, err := p.api.ListFile(p.Context(), client.ListFileRequest{User: "root", Dir: client.RecycleBin, Page: client.Page{Limit: 1000}})
	if text := fmt.Sprint(bin.FileInfos); err != nil || strings.Contains(text, "vm-100-state") || !strings.Contains(text, "vm-100-cloudinit") {
		p.Errorf("the recycle bin has %s, %v; want the disk, but not the saved memory", text, err)
	}
}

func pveSnapshots(p *pveCluster, a, b, _ *pveNode) {
	v := a.allocate(100, 1024)
	a.activate(v)
	for i, name := range []string{"one", "two"} {
		a.write(v, byte(i+1))
		a.call("volume_snapshot", v, name)
	}
	a.write(v, 3)
	a.refuses("already exists", "volume_snapshot", v, "one")
	a.refuses("invalid snapshot name", "volume_snapshot", v, "__base__")

	running, err := os.Open(a.device(v))
	a.must(err)
	a.want("1", "volume_rollback_is_possible", v, "one")
	a.refuses("has no snapshot", "volume_rollback_is_possible", v, "none")
	b.refuses("belongs to node a", "volume_rollback_is_possible", v, "one")
	a.refuses("in use", "volume_snapshot_rollback", v, "one")
	a.refuses("in use", "vdisk_free", v)
	running.Close()
	for i, name := range []string{"one", "two"} {
		a.call("volume_snapshot_rollback", v, name)
		a.activate(v)
		a.wantData(byte(i+1), v)
	}
	if !strings.Contains(a.log(), "the previous content is in the localsnap snapshot "+p.path(v)+"@") {
		p.Error("the rollback does not name its undo snapshot")
	}

	// Each backup of a container has the same snapshot name. One on another node has left its disk.
	for value := range byte(2) {
		a.write(v, 10+value)
		a.call("volume_snapshot", v, "vzdump")
		a.write(v, 99)
		for _, n := range []*pveNode{a, b} {
			n.call("activate_volumes", []string{v}, "vzdump")
			n.wantData(10+value, v, "vzdump")
		}
		a.call("volume_snapshot_delete", v, "vzdump")
		p.wantHolders(v, "a")
	}
	clone := a.want("ls:vm-101-disk-0", "vdisk_clone", v, 101, "one")
	a.refuses("has the clone", "volume_snapshot_delete", v, "one")
	a.refuses("has the clone", "vdisk_free", v)
	a.call("vdisk_free", clone)

	a.must(a.command("snapshot", "share", p.path(v)+"@one", "--with", "guest").Run())
	a.must(a.command("clone", "create", p.path(v)+"@one", "/guest", "--user", "guest").Run())
	a.refuses("through shares", "volume_snapshot_delete", v, "one")
	a.refuses("through shares", "vdisk_free", v)
	a.must(a.command("volume", "delete", "/guest", "--user", "guest").Run())
	a.call("volume_snapshot_delete", v, "one")
}

// A disk is restored from a snapshot that Proxmox does not know, as in docs/use/proxmox.md.
func pveRestored(p *pveCluster, a, _, _ *pveNode) {
	const restored = "ls:vm-100-disk-7"
	v := a.allocate(100, 1024)
	a.activate(v)
	a.write(v, 1)
	snapshot := p.path(v) + "@nightly"
	a.must(a.command("snapshot", "create", snapshot).Run())
	a.write(v, 2)
	out, err := a.command("clone", "create", snapshot, p.path(restored), "--flatten").CombinedOutput()
	if err != nil {
		p.Fatalf("%v\n%s", err, out)
	}
	checkSample(p.T, "use/proxmox.md", "localsnap clone create", string(out))
	a.wantList(v, restored)
	a.activate(restored)
	a.wantData(1, restored)
}

func pveTemplates(p *pveCluster, a, b, _ *pveNode) {
	v := a.allocate(100, 1024)
	a.activate(v)
	a.write(v, 1)
	a.want("1", "volume_has_feature", "template", v)
	a.want("null", "volume_has_feature", "clone", v)
	a.refuses("is not a template", "vdisk_clone", v, 101)
	base := a.want("ls:base-100-disk-0", "vdisk_create_base", v)
	a.want("1", "volume_has_feature", "clone", base)
	next := a.want("ls:vm-100-disk-1", "vdisk_alloc", "ls", 100, "raw", nil, 64)
	for _, n := range []*pveNode{a, b} {
		n.activate(base)
		n.wantData(1, base)
	}
	if a.tryWrite(base, 2) == nil {
		p.Error("the template is writable")
	}
	a.refuses("size is fixed", "volume_resize", base, 2<<20, 0)

	clone := b.want("ls:base-100-disk-0/vm-101-disk-0", "vdisk_clone", base, 101)
	b.activate(clone)
	b.wantData(1, clone)
	b.write(clone, 2)
	b.call("volume_snapshot", clone, "s")
	clone = b.want("ls:base-100-disk-0/vm-102-disk-0", "rename_volume", clone, 102)
	a.wantData(1, base)
	a.wantList(base, clone, next)
	a.refuses("clone", "vdisk_free", base)

	// The template follows its last clone at once, while that still waits for the deletion of its snapshot.
	a.call("vdisk_free", clone)
	a.call("vdisk_free", base)
	a.wantList(next)

	// The deleted clone stays restorable, so it keeps the template's data until its own purge.
	var deleted client.FileInfo
	polltest.Await(p.T, "only the template to be left", func() bool {
		left, err := p.api.ListFile(p.Context(), client.ListFileRequest{User: "root", Dir: p.dir + "/deleted"})
		if err != nil || len(left.FileInfos) != 1 {
			return false
		}
		clones, _ := p.api.Children(p.Context(), client.ChildrenRequest{User: "root", File: left.FileInfos[0].File})
		if len(clones.Deleted) == 1 {
			deleted = clones.Deleted[0]
		}
		return deleted.File != ""
	})
	a.call("vdisk_free", next) // it sweeps again
	a.must(p.api.RestoreFile(p.Context(), client.RestoreFileRequest{User: "root", File: deleted.File}))
	restored, err := p.api.ListFile(p.Context(), client.ListFileRequest{User: "root", ID: deleted.ID})
	a.must(err)
	a.must(p.api.DeleteFile(p.Context(), client.DeleteFileRequest{User: "root", File: restored.FileInfos[0].File, ID: deleted.ID, Permanent: true}))
	p.awaitPurge()
}

func pveStreams(p *pveCluster, a, b, _ *pveNode) {
	const size = 9<<20 + 4096
	v, file := a.allocate(100, size/1024), a.dir+"/stream"
	a.activate(v)
	a.write(v, 1)
	a.call("export", file, v)
	stream, err := os.ReadFile(file)
	if err != nil || len(stream) != 8+size || string(stream[:8]) != "\x00\x10\x90\x00\x00\x00\x00\x00" {
		p.Fatalf("the stream has %d bytes, %v", len(stream), err)
	}
	b.refuses("already exists", "import", file, v, 0)
	renamed := b.want("ls:vm-100-disk-1", "import", file, v, 1)
	base := b.want("ls:base-101-disk-0", "import", file, "ls:base-101-disk-0", 0)
	for _, volid := range []string{renamed, base} {
		b.want(fmt.Sprint(size), "volume_size_info", volid)
		b.activate(volid)
		b.wantData(1, volid)
	}
	a.must(os.Truncate(file, size))
	b.refuses("ended after", "import", file, "ls:vm-102-disk-0", 0)
	b.wantList(base, v, renamed)
}

func pveMigration(p *pveCluster, a, b, c *pveNode) {
	v := a.allocate(100, 1024)
	a.activate(v)
	a.write(v, 1)
	p.place(100, a, "lock: migrate\n")

	// The first target is abandoned without a cleanup, and the second migration is canceled.
	c.call("incoming", "a", []string{v})
	b.call("incoming", "a", []string{v})
	p.wantHolders(v, "a b")
	b.deactivate(v)
	a.write(v, 2)

	b.call("incoming", "a", []string{v})
	b.call("incoming", "a", []string{v}) // as for a TPM, which is also mapped
	a.activate(v)
	a.write(v, 3)
	p.place(100, b, "lock: migrate\n")
	b.wantData(3, v)
	b.write(v, 4)
	b.activate(v)
	p.wantHolders(v, "a b")
	a.deactivate(v)
	p.place(100, b, "")
	b.wantData(4, v)

	// The next target has a disk from the abandoned migration. The source then fails to clean up.
	p.place(100, b, "lock: migrate\n")
	c.call("incoming", "b", []string{v})
	c.wantData(4, v)
	p.place(100, c, "")
	c.activate(v)
	p.wantHolders(v, "c")
	c.write(v, 5)
}

// A guest that verifies its disk migrates around the nodes in Proxmox's order. Before each migration, one
// attempt is abandoned: its QEMU is killed, and its disk stays attached.
func pveGuest(p *pveCluster, a, b, c *pveNode) {
	v, boot := a.allocate(100, 528), a.dir+"/boot"
	qemu.BuildGuest(p.T, boot)
	a.activate(v)
	a.must(exec.Command("dd", "if="+boot, "of="+a.device(v), "conv=notrunc,fsync").Run())
	source, from := a, qemu.StartOnDevice(p.T, a.device(v))
	for _, hop := range [][2]*pveNode{{c, b}, {c, c}, {b, a}} {
		abandoned, target := hop[0], hop[1]
		qemu.AwaitGuest(p.T, time.Minute, from.Serial)
		p.place(100, source, "lock: migrate\n")
		abandoned.call("incoming", source.name, []string{v})
		qemu.StartOnDevice(p.T, abandoned.device(v), "-S", "-incoming", "defer").Kill()

		channel := "unix:" + target.dir + "/migration"
		target.call("incoming", source.name, []string{v})
		to := qemu.StartOnDevice(p.T, target.device(v), "-S", "-incoming", channel)
		qemu.AwaitGuest(p.T, time.Minute, from.Serial)
		from.Execute("migrate", map[string]any{"uri": channel})
		polltest.Await(p.T, "the migration", func() bool { return to.Status("query-status") == "paused" })
		p.place(100, target, "lock: migrate\n")
		to.Execute("cont", nil)
		qemu.AwaitGuest(p.T, time.Minute, to.Serial) // while the source still has the disk open
		from.Signal(syscall.SIGTERM)
		source.deactivate(v)
		p.wantHolders(v, target.name)
		source, from = target, to
	}
	qemu.AwaitGuest(p.T, time.Minute, from.Serial)
}

func pveRecovery(p *pveCluster, a, b, c *pveNode) {
	v := a.allocate(100, 1024)
	a.activate(v)
	a.write(v, 1)
	b.refuses("guest 100 belongs to node a", "activate_volumes", []string{v})

	// Node a dies during a migration to c. HA moves the configuration to b, and removes its lock.
	p.place(100, a, "lock: migrate\n")
	c.call("incoming", "a", []string{v})
	a.write(v, 2)
	a.gateway.Kill()
	p.place(100, b, "lock: migrate\n")
	b.refuses("locked for a migration", "activate_volumes", []string{v})
	p.place(100, b, "")
	b.setQuorum(false)
	b.refuses("no quorum", "activate_volumes", []string{v})
	b.refuses("no quorum", "vdisk_free", v)
	p.wantHolders(v, "a c")
	b.setQuorum(true)
	b.activate(v)
	p.wantHolders(v, "b")
	b.wantData(2, v)
	b.write(v, 3)

	// The guest returns to a node that still has its replaced disk.
	a.startGateway(p.cluster)
	a.refuses("belongs to node b", "activate_volumes", []string{v})
	p.place(100, c, "")
	c.activate(v)
	c.wantData(3, v)

	// A disk that has failed is replaced, but not while a guest has it open.
	running, err := os.Open(c.device(v))
	c.must(err)
	c.killHelper()
	c.refuses("in use", "activate_volumes", []string{v})
	running.Close()
	c.activate(v)
	c.wantData(3, v)
}

// Guest 101 uses a disk that is named after the stopped guest 100.
func pveBorrowed(p *pveCluster, a, b, c *pveNode) {
	v := a.allocate(100, 1024)
	p.place(100, a, "scsi0: "+v)
	p.place(101, b, "scsi1: "+v)
	b.activate(v)
	a.refuses("guest 101", "activate_volumes", []string{v}) // as vzdump does
	a.refuses("guest 101", "vdisk_free", v)
	b.write(v, 1)

	p.place(101, c, "scsi1: "+v) // an HA recovery
	c.activate(v)
	p.wantHolders(v, "c")
	c.wantData(1, v)
	found, err := p.api.ListFile(p.Context(), client.ListFileRequest{User: "root", File: p.path(v)})
	a.must(err)
	if group := found.FileInfos[0].Group; group != "proxmox-borrowed-101" {
		p.Errorf("the disk is in the group %q, want that of guest 101", group)
	}
}

// A disk moves between guests on different nodes. Proxmox does not deactivate a disk that it unplugs, and
// activates it for the next guest before that guest's configuration names it.
func pveReplugged(p *pveCluster, a, b, c *pveNode) {
	// Proxmox's CSI plugin names its disks after a guest that does not exist.
	claim := a.allocate(9999, 1024)
	a.activate(claim)
	p.place(100, a, "scsi1: "+claim)
	a.write(claim, 1)
	b.refuses("guest 100 there", "activate_volumes", []string{claim})
	p.place(100, a, "")
	b.setQuorum(false)
	b.refuses("no quorum", "activate_volumes", []string{claim})
	b.setQuorum(true)
	b.activate(claim)
	p.wantHolders(claim, "b")
	b.wantData(1, claim)
	b.write(claim, 2)
	a.activate(claim) // it still has the replaced disk
	a.wantData(2, claim)

	// No configuration names the target of a running disk move. Neither a snapshot nor another guest can release it.
	v := a.allocate(100, 1024)
	a.activate(v)
	p.place(100, a, "[old]\nunused0: "+v)
	p.place(101, b, "unused0: "+v)
	b.refuses("guest 100 belongs to node a", "activate_volumes", []string{v})
	b.refuses("guest 100 belongs to node a", "vdisk_free", v)
	a.write(v, 3)

	p.place(100, a, "unused0: "+v)
	b.activate(v)
	p.place(101, b, "[PENDING]\nscsi1: "+v)
	a.refuses("guest 101 there", "activate_volumes", []string{v})
	c.refuses("guest 101 there", "activate_volumes", []string{v})
	b.wantData(3, v)
	p.place(101, b, "")
	c.call("vdisk_free", v)
}

// Backups skip fleecing images, also one whose allocation was killed before it was marked.
func pveFleecing(p *pveCluster, a, _, _ *pveNode) {
	a.call("vdisk_alloc", "ls", 100, "raw", "vm-100-fleece-0", 1024)
	a.must(p.api.CreateFile(p.Context(), client.CreateFileRequest{User: "root", File: p.path("vm-100-fleece-1"), Size: 1}))
	a.activate("ls:vm-100-fleece-1")
	a.call("vdisk_alloc", "ls", 100, "raw", "vm-100-fleece-shop", 1024)
	a.must(p.api.ExpectBackup(p.Context(), client.ExpectBackupRequest{User: "root", File: p.path("vm-100-fleece-shop")}))
	out, err := a.command("backup", "create", p.dir, p.TempDir(), "--init").CombinedOutput()
	if err != nil || strings.Count(string(out), "scratch volume") != 2 {
		p.Errorf("want two scratch volumes, got %v:\n%s", err, out)
	}
}

func pveGuards(p *pveCluster, a, b, _ *pveNode) {
	// Another Proxmox cluster, and an administrator, have attached the disk.
	v := a.allocate(100, 1024)
	other, err := p.api.CreateReservation(p.Context(), client.CreateReservationRequest{
		User: "root", File: p.path(v), Machine: "b", Device: "d", Purpose: "Proxmox VE cluster other",
	})
	a.must(err)
	a.refuses("its purpose", "activate_volumes", []string{v})
	a.refuses("its purpose", "incoming", "b", []string{v})
	a.refuses("its purpose", "vdisk_free", v)
	a.must(p.api.DeleteReservation(p.Context(), client.DeleteReservationRequest{User: "root", UUID: other.UUID}))
	a.must(a.command("attach", "--fuse", p.path(v)).Run())
	a.refuses("its purpose", "deactivate_volumes", []string{v})
	a.must(a.command("detach", p.path(v)).Run())

	b.writeFile("filter", `global_filter=["r|/dev/zd.*|"]`)
	b.refuses("global_filter", "activate_volumes", []string{v})
	p.wantHolders(v, "")

	// A deactivation waits for the device to close, but not forever.
	a.activate(v)
	running, err := os.Open(a.device(v))
	a.must(err)
	a.refuses("in use", "deactivate_volumes", []string{v})
	a.write(v, 1)
	time.AfterFunc(time.Second, func() { running.Close() })
	a.deactivate(v)

	// TestKernel/encryption covers the disks of an encrypted storage.
	encrypted := p.section() + "\tlocalsnap-encrypted 1\n"
	a.refuses("/dev/mapper/localsnap-", "add", "ls", encrypted)
	a.call("configure", encrypted)
	a.refuses("ls.localsnap-key", "activate_volumes", []string{v})
	a.want("null", "volume_has_feature", "sparseinit", v)

	// The servers accept connections, but never reply.
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	a.must(err)
	defer silent.Close()
	a.refuses("does not exist", "add", "ls", p.section()+"\tpool none\n")
	a.call("configure", p.section()+"\tlocalsnap-servers "+silent.Addr().String()+"\n")
	began := time.Now()
	var info map[string]struct{ Active int }
	a.must(json.Unmarshal(a.call("storage_info")[0], &info))
	if took := time.Since(began); info["ls"].Active != 0 || took > 10*time.Second {
		p.Errorf("the status is %+v after %v", info["ls"], took)
	}
	a.call("configure", "localsnap: ls\n\tlocalsnap-directory /none\n")
	a.refuses("does not exist", "vdisk_list", "ls")
	a.refuses("does not exist", "vdisk_free", v)
}

// killAfter runs an operation, and kills it once the cluster has applied its nth request. It reports
// whether the operation got that far.
func (p *pveCluster) killAfter(requests int64, n *pveNode, operation, volid string, flags ...string) bool {
	var seen atomic.Int64
	started := make(chan *os.Process, 1)
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: p.cluster.Server(0)})
	proxy.ModifyResponse = func(*http.Response) error {
		if seen.Add(1) == requests {
			(<-started).Kill()
		}
		return nil
	}
	server := httptest.NewServer(proxy)
	defer server.Close()
	cmd := n.command(append([]string{"proxmox", operation, "--servers", server.Listener.Addr().String(), "--directory", p.dir, "--volume", volid[len("ls:"):]}, flags...)...)
	n.must(cmd.Start())
	started <- cmd.Process
	err := cmd.Wait()
	if seen.Load() < requests {
		n.must(err)
	}
	return seen.Load() >= requests
}

// Each operation is killed after each of its requests, and then repeated.
func pveKilled(p *pveCluster, a, b, _ *pveNode) {
	for n, killed := int64(1), true; killed; n++ {
		guest := 200 + int(n)
		p.place(guest, b, "")
		v := a.allocate(guest, 1024)
		a.activate(v)
		a.write(v, 1)
		a.call("volume_snapshot", v, "s")
		a.write(v, 2)
		killed = p.killAfter(n, b, "activate", v)
		b.activate(v)
		b.wantData(2, v)
		killed = p.killAfter(n, b, "rollback", v, "--snapshot", "s") || killed
		b.call("volume_snapshot_rollback", v, "s")
		b.activate(v)
		b.wantData(1, v)

		// If Proxmox still has the old name, the guest runs on before the next attempt.
		killed = p.killAfter(n, b, "template", v) || killed
		want := byte(1)
		if _, err := b.try("activate_volumes", []string{v}); err == nil {
			want = 3
			b.write(v, want)
		}
		base := b.text("vdisk_create_base", v)
		b.activate(base)
		b.wantData(want, base)
		killed = p.killAfter(n, b, "free", base) || killed
		b.call("vdisk_free", base)
		b.wantList()
	}
	p.awaitPurge()
}

func pveProtected(p *pveCluster, a, _, _ *pveNode) {
	v := a.allocate(100, 1024)
	a.activate(v)
	a.write(v, 1)
	a.call("volume_snapshot", v, "one")
	a.must(p.api.ProtectFile(p.Context(), client.ProtectFileRequest{File: p.path(v)}))

	a.refuses("is protected", "volume_rollback_is_possible", v, "one")
	a.refuses("is protected", "vdisk_free", v)
	a.wantData(1, v)
	a.deactivate(v)
}
