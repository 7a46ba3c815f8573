package integration

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/internal/launch"
)

// A pveCluster is a Proxmox cluster with one storage, "ls", on a real localsnap cluster.
type pveCluster struct {
	*testing.T
	cluster *Cluster
	api     *client.Client
	dir     string // of the storage's volumes
	nodes   []*pveNode
	guests  map[int]map[string]string // as in .vmlist
}

// A pveNode is a Perl process with the plugin (testdata/proxmox/node.pl). It has its own host name, device
// links, disk records, gateway and view of /etc/pve. Its disks are loop devices, as with attach --fuse.
type pveNode struct {
	*testing.T
	name, dir string
	gateway   *launch.Process
	perl      *exec.Cmd
	requests  io.Writer
	replies   *json.Decoder
}

// pveNodeScript runs in the node's namespaces. The overlay installs the plugin where Proxmox looks for it.
const pveNodeScript = `
	hostname "$1.example.com"
	mkdir -p /dev/disk /run/localsnap
	mount -t tmpfs links /dev/disk
	mount -t tmpfs run /run/localsnap
	install -D ../deploy/proxmox/LocalsnapPlugin.pm -t "$2/perl/PVE/Storage/Custom"
	mount -t overlay perl -o "lowerdir=$2/perl:/usr/share/perl5" /usr/share/perl5
	exec perl -T -Mlib="$3" testdata/proxmox/node.pl`

// pveLibrary returns the directories that have PVE::Storage, separated by commas. Proxmox's own module is
// preferred, if it is installed or on PERL5LIB.
func pveLibrary() string {
	if exec.Command("perl", "-MPVE::Storage", "-e1").Run() != nil && os.Getenv("PERL5LIB") == "" {
		return "testdata/proxmox/lib"
	}
	return strings.Join(append(filepath.SplitList(os.Getenv("PERL5LIB")), "/usr/share/perl5"), ",")
}

func newPVECluster(t *testing.T, c *Cluster, names ...string) *pveCluster {
	p := &pveCluster{T: t, cluster: c, api: c.Client(), dir: "/" + t.Name(), guests: make(map[int]map[string]string)}
	cluster := filepath.Base(t.Name()) // parallel tests must not share the groups of their guests
	for _, name := range names {
		n := startPVENode(t, c, name)
		n.writeFile("pve/.members", `{"nodename": "`+name+`", "cluster": {"name": "`+cluster+`"}, "nodelist": {"a": {}, "b": {}, "c": {}}}`)
		n.writeFile("pve/.vmlist", `{"version": 1}`)
		n.setQuorum(true)
		t.Logf("node %s has storage API %s", name, n.call("add", "ls", p.section())[0])
		p.nodes = append(p.nodes, n)
	}
	return p
}

// section returns the storage's part of storage.cfg.
func (p *pveCluster) section() string { return "localsnap: ls\n\tlocalsnap-directory " + p.dir + "\n" }

// place gives a guest's configuration file to a node.
func (p *pveCluster) place(guest int, at *pveNode, config string) {
	p.guests[guest] = map[string]string{"node": at.name, "type": "qemu"}
	list, err := json.Marshal(map[string]any{"ids": p.guests})
	at.must(err)
	for _, n := range p.nodes {
		n.writeFile(fmt.Sprintf("pve/nodes/%s/qemu-server/%d.conf", at.name, guest), config)
		n.writeFile("pve/.vmlist", string(list))
	}
}

// wantHolders checks which nodes have reserved a volume or its snapshots.
func (p *pveCluster) wantHolders(volid, want string) {
	p.Helper()
	found, err := p.api.GetReservations(p.Context(), client.ReservationsRequest{User: "root", File: p.path(volid)})
	var got []string
	for _, r := range found.Reservations {
		got = append(got, strings.TrimSuffix(r.Machine, ".example.com"))
	}
	slices.Sort(got)
	if err != nil || strings.Join(got, " ") != want {
		p.Fatalf("%s is reserved on %q, %v; want %q", volid, got, err, want)
	}
}

// path returns localsnap's path of a volume.
func (p *pveCluster) path(volid string) string {
	return p.dir + "/" + filepath.Base(strings.TrimPrefix(volid, "ls:"))
}

func startPVENode(t *testing.T, c *Cluster, name string) *pveNode {
	n := &pveNode{T: t, name: name, dir: t.TempDir()}
	n.writeFile("bin/lvmconfig", "#!/bin/sh\ncat "+n.dir+"/filter")
	n.writeFile("filter", `global_filter=["r|/dev/nbd.*|"]`)
	n.must(os.Symlink(binary, n.dir+"/bin/localsnap"))
	n.startGateway(c)
	n.perl = exec.Command("unshare", "--uts", "--mount", "sh", "-ec", pveNodeScript, "node", name, n.dir, pveLibrary())
	n.perl.Env = []string{
		"PATH=" + n.dir + "/bin:/usr/sbin:/usr/bin:/sbin:/bin", "LOCALSNAP_SERVERS=" + c.Server(0), "LOCALSNAP_GATEWAY=" + n.dir + "/nbd.sock",
		"LOCALSNAP_DISKS=" + n.dir + "/disks", "LOCALSNAP_PROXMOX_CONFIG=" + n.dir + "/pve", "LOCALSNAP_PROXMOX_FUSE=true",
	}
	log, err := os.Create(n.dir + "/log")
	n.must(err)
	defer log.Close()
	n.perl.Stderr = log
	requests, err := n.perl.StdinPipe()
	n.must(err)
	replies, err := n.perl.StdoutPipe()
	n.must(errors.Join(err, n.perl.Start()))
	n.requests, n.replies = requests, json.NewDecoder(replies)
	t.Cleanup(func() {
		var disks []struct{ Volume string }
		out, _ := n.command("attached", "--json").Output()
		json.Unmarshal(out, &disks)
		for _, d := range disks {
			if out, err := n.command("detach", "--force", d.Volume).CombinedOutput(); err != nil {
				t.Errorf("detach %s: %v: %s", d.Volume, err, out)
			}
		}
		requests.Close()
		n.perl.Wait()
		// Perl's warnings end with the place in the source.
		if text := n.log(); t.Failed() && text != "" || strings.Contains(text, "LocalsnapPlugin") {
			t.Errorf("log of node %s:\n%s", name, text)
		}
	})
	return n
}

func (n *pveNode) startGateway(c *Cluster) {
	port, err := launch.FreePorts()
	n.must(err)
	socket := n.dir + "/nbd.sock"
	n.gateway = launch.Command(n.T, exec.Command(binary, "gateway", "--data", n.dir+"/gateway", "--servers", c.Server(0),
		"--nbd-socket", socket, "--nbd-port", fmt.Sprint(port)), n.dir+"/gateway.log")
	polltest.AwaitWithin(n.T, 30*time.Second, "the gateway", func() bool { return exec.Command("nbdinfo", "--list", "nbd+unix://?socket="+socket).Run() == nil })
}

func (n *pveNode) must(err error) {
	n.Helper()
	if err != nil {
		n.Fatalf("node %s: %v", n.name, err)
	}
}

func (n *pveNode) writeFile(name, text string) {
	n.Helper()
	name = filepath.Join(n.dir, name)
	n.must(os.MkdirAll(filepath.Dir(name), 0o700))
	n.must(os.WriteFile(name, []byte(text), 0o700))
}

func (n *pveNode) log() string {
	text, _ := os.ReadFile(n.dir + "/log")
	return string(text)
}

func (n *pveNode) setQuorum(quorate bool) {
	n.writeFile("pve/local", "")
	if !quorate {
		n.must(os.Chmod(n.dir+"/pve/local", 0o555))
		return
	}
	n.must(os.Chmod(n.dir+"/pve/local", 0o777))
}

// command returns a localsnap command that runs on the node.
func (n *pveNode) command(args ...string) *exec.Cmd {
	cmd := exec.Command("nsenter", append([]string{"--uts", "--mount", "--target", fmt.Sprint(n.perl.Process.Pid), binary}, args...)...)
	cmd.Env = n.perl.Env
	return cmd
}

// try calls a function of node.pl. An error includes the warnings, which have the cause of some errors.
func (n *pveNode) try(function string, args ...any) ([]json.RawMessage, error) {
	n.Helper()
	before := len(n.log())
	n.must(json.NewEncoder(n.requests).Encode(append([]any{function}, args...)))
	var reply struct {
		Result []json.RawMessage
		Error  string
	}
	n.must(n.replies.Decode(&reply))
	if reply.Error != "" {
		return nil, fmt.Errorf("%s%v: %s%s", function, args, n.log()[before:], reply.Error)
	}
	return reply.Result, nil
}

func (n *pveNode) call(function string, args ...any) []json.RawMessage {
	n.Helper()
	result, err := n.try(function, args...)
	n.must(err)
	return result
}

// text returns the first result of a function, without quotes.
func (n *pveNode) text(function string, args ...any) string {
	n.Helper()
	return strings.Trim(string(n.call(function, args...)[0]), `"`)
}

func (n *pveNode) want(want, function string, args ...any) string {
	n.Helper()
	if got := n.text(function, args...); got != want {
		n.Fatalf("node %s: %s%v = %s, want %s", n.name, function, args, got, want)
	}
	return want
}

func (n *pveNode) refuses(reason, function string, args ...any) {
	n.Helper()
	if _, err := n.try(function, args...); err == nil || !strings.Contains(err.Error(), reason) {
		n.Fatalf("node %s: %s%v: %v; want an error with %q", n.name, function, args, err, reason)
	}
}

func (n *pveNode) allocate(guest, kib int) string {
	n.Helper()
	return n.text("vdisk_alloc", "ls", guest, "raw", nil, kib)
}

func (n *pveNode) activate(volid string)   { n.Helper(); n.call("activate_volumes", []string{volid}) }
func (n *pveNode) deactivate(volid string) { n.Helper(); n.call("deactivate_volumes", []string{volid}) }

func (n *pveNode) wantList(want ...string) {
	n.Helper()
	var list map[string][]struct{ Volid string }
	n.must(json.Unmarshal(n.call("vdisk_list", "ls")[0], &list))
	var got []string
	for _, v := range list["ls"] {
		got = append(got, v.Volid)
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		n.Fatalf("node %s lists %q, want %q", n.name, got, want)
	}
}

// device returns the path of an active volume, or with a second argument of its snapshot, outside the node.
func (n *pveNode) device(volume ...any) string {
	n.Helper()
	return fmt.Sprint("/proc/", n.perl.Process.Pid, "/root", n.text("path", volume...))
}

// pveBlock is the size of the data that write and wantData use. They use the end of the disk.
const pveBlock = 4096

// access opens a device without the page cache, and passes an aligned buffer and its offset to do.
func (n *pveNode) access(device string, mode int, do func(f *os.File, block []byte, off int64) error) error {
	f, err := os.OpenFile(device, mode|syscall.O_DIRECT, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	size, err := f.Seek(0, io.SeekEnd)
	n.must(err)
	block, err := syscall.Mmap(-1, 0, pveBlock, syscall.PROT_READ|syscall.PROT_WRITE, syscall.MAP_ANON|syscall.MAP_PRIVATE)
	n.must(err)
	defer syscall.Munmap(block)
	return do(f, block, size-pveBlock)
}

func (n *pveNode) tryWrite(volid string, value byte) error {
	n.Helper()
	return n.access(n.device(volid), os.O_WRONLY, func(f *os.File, block []byte, off int64) error {
		copy(block, bytes.Repeat([]byte{value}, pveBlock))
		_, err := f.WriteAt(block, off)
		return errors.Join(err, f.Sync())
	})
}

func (n *pveNode) write(volid string, value byte) { n.Helper(); n.must(n.tryWrite(volid, value)) }

func (n *pveNode) wantData(value byte, volume ...any) {
	n.Helper()
	n.must(n.access(n.device(volume...), os.O_RDONLY, func(f *os.File, block []byte, off int64) error {
		_, err := f.ReadAt(block, off)
		if err == nil && bytes.Count(block, []byte{value}) != pveBlock {
			err = fmt.Errorf("%v ends with %d, want %d", volume, block[0], value)
		}
		return err
	}))
}

// killHelper makes the node's only disk fail, by killing the qemu-nbd that connects it to the node's gateway.
func (n *pveNode) killHelper() {
	n.Helper()
	processes, err := filepath.Glob("/proc/[0-9]*/cmdline")
	n.must(err)
	for _, file := range processes {
		line, _ := os.ReadFile(file) // the process may have exited
		if bytes.HasPrefix(line, []byte("qemu-nbd\x00")) && bytes.Contains(line, []byte(n.dir+"/nbd.sock")) {
			pid, err := strconv.Atoi(filepath.Base(filepath.Dir(file)))
			n.must(err)
			n.must(syscall.Kill(pid, syscall.SIGKILL))
			polltest.Await(n.T, "the disk to fail", func() bool {
				out, _ := n.command("attached").Output()
				return bytes.Contains(out, []byte("has failed"))
			})
			return
		}
	}
	n.Fatalf("node %s runs no qemu-nbd", n.name)
}
