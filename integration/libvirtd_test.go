package integration

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/integration/internal/qemu"
)

// gatewayUnits are the units that run the hosts' gateways.
var gatewayUnits = map[string]string{"a": "localsnap-node", "b": "localsnap-gateway"}

// libvirtHosts are two hosts with libvirtd and a gateway each. Host a is the cluster's only node.
type libvirtHosts struct {
	*testHosts
	page string // docs/use/libvirt.md
}

// TestLibvirt runs the commands and definitions of docs/use/libvirt.md with the real libvirtd and
// an unprivileged QEMU.
func TestLibvirt(t *testing.T) {
	if !*withKernel {
		t.Skip("runs with make test-kernel")
	}
	need(t, "libvirtd", "virsh", "qemu-system-x86_64", "qemu-io", "gcc")
	t.Parallel()
	h := newLibvirtHosts(t)
	h.on("a", "localsnap volume create /vm1 1G")
	h.useKey()
	h.useReservation()
}

// useKey runs a guest whose definition has the export vm:KEY, and never changes.
func (h *libvirtHosts) useKey() {
	t := h.t
	key := h.on("a", h.block("reservation create"))
	h.writeGuest(h.export())
	for _, host := range []string{"a", "b"} {
		h.define(host, h.block("<qemu:commandline"), "", key)
	}
	h.start("a")
	first := h.export()

	t.Log("a second cold start is refused, also after a refused migration")
	h.refuses("b", "virsh start vm1", "in use by virtual machine vm1 on a")
	for _, refusal := range []string{"migrate", "prepare", "started"} {
		h.on("b", `printf '#!/bin/sh\ntest $2 != `+refusal+`\n' | install /dev/stdin /etc/libvirt/hooks/qemu.d/refuse`)
		h.refuses("a", h.migration("--live", "b"), "qemu.d/refuse")
		h.on("b", "rm /etc/libvirt/hooks/qemu.d/refuse")
		h.refuses("b", "virsh start vm1", "in use by virtual machine vm1 on a")
		h.wantExport(first)
		h.awaitProgress("a") // a write of the second guest would make the first one print X
	}

	t.Log("the guest migrates back and forth, and survives restarts of the gateways")
	for _, hosts := range [][2]string{{"a", "b"}, {"b", "a"}, {"a", "b"}} {
		from, to := hosts[0], hosts[1]
		h.on(from, h.migration("--live", to))
		h.awaitProgress(to)
		h.export()
		h.refuses(from, "qemu-io -f raw -c 'read 0 512' "+socketURI(key), "not available")
		h.on(to, "systemctl restart "+gatewayUnits[to])
		h.awaitProgress(to)
	}

	t.Log("saved memory is not restored beside a running guest")
	h.on("b", "virsh save vm1 /hosts/saved && virsh restore /hosts/saved")
	h.awaitProgress("b")
	h.on("b", h.migration("--offline", "a"))
	h.refuses("a", "virsh restore /hosts/saved", "in use by virtual machine vm1 on b")
	h.awaitProgress("b")

	t.Log("it starts on either host, also after a rollback")
	h.on("b", "virsh destroy vm1")
	h.start("a")
	h.on("a", "virsh destroy vm1 && localsnap snapshot create /vm1@monday")
	h.on("a", strings.NewReplacer("disk:UUID", h.export(), "vm:KEY", key).Replace(h.block("snapshot rollback")))
	h.start("b")

	t.Log("it starts elsewhere once an unreachable host is released")
	h.on("a", strings.Replace(h.block("reservation release"), "disk:UUID", h.export(), 1))
	h.start("a")
	h.on("b", "virsh destroy vm1")
	h.awaitProgress("a")
	h.on("a", "virsh destroy vm1")

	t.Log("an ordinary <disk> migrates too")
	h.define("a", "", strings.Replace(h.block("<disk "), "<driver ", "<driver error_policy='stop' ", 1), key)
	h.start("a")
	h.on("a", h.migration("--live", "b")+"virsh undefine vm1")
	h.awaitProgress("b")
	h.on("b", "virsh destroy vm1")
	h.start("b")
	h.on("b", "virsh destroy vm1 && virsh undefine vm1")
	h.on("a", "localsnap reservation delete "+h.export())
}

// useReservation runs a guest whose definition has the export disk:UUID.
func (h *libvirtHosts) useReservation() {
	t := h.t
	first := h.on("a", "localsnap reservation create /vm1")

	// libvirt either keeps <reconnect>, or the hook reports that it has dropped it.
	h.define("a", "", h.block("<disk "), first)
	if strings.Contains(h.on("a", "virsh dumpxml vm1"), "<reconnect") {
		h.start("a")
		h.on("a", "virsh destroy vm1")
	} else {
		h.refuses("a", "virsh start vm1", "has no <reconnect>")
	}

	h.define("a", h.block("<qemu:commandline"), "", first)
	h.start("a")
	if user := h.on("a", "ps -o user:20= -p $(cat /run/libvirt/qemu/vm1.pid)"); user != "libvirt-qemu" {
		t.Errorf("QEMU runs as %s, want libvirt-qemu", user)
	}
	h.refuses("a", `setpriv --reuid libvirt-qemu --regid libvirt-qemu --clear-groups qemu-io -r -f raw -c 'read 0 512' `+socketURI("/vm1"), "only reserved disks")

	t.Log("the guest survives a restart and a crash of the gateway")
	h.on("a", "systemctl restart localsnap-node")
	h.awaitProgress("a")
	h.on("a", "systemctl kill -s KILL localsnap-node")
	h.awaitProgress("a")

	t.Log("refused and offline migrations leave the source alone")
	for _, refusal := range []string{"migrate", "prepare"} {
		h.on("b", `printf '#!/bin/sh\ntest $2 != `+refusal+`\n' | install /dev/stdin /etc/libvirt/hooks/qemu.d/refuse`)
		h.refuses("a", h.migration("--live", "b"), "qemu.d/refuse")
		h.wantExport(first)
	}
	h.on("b", "rm /etc/libvirt/hooks/qemu.d/refuse")
	h.on("a", h.migration("--offline", "b"))
	h.on("a", "virsh destroy vm1")
	h.wantExport(first)
	h.start("a")

	t.Log("a live migration fences the source")
	h.on("a", h.migration("--live", "b")+"virsh undefine vm1")
	h.awaitProgress("b")
	h.refuses("a", "qemu-io -f raw -c 'read 0 512' "+socketURI(first), "not available")
	h.on("b", "cd /tmp\n"+h.block("virsh dumpxml"))
	h.on("b", "systemctl restart localsnap-gateway")
	h.awaitProgress("b")
	h.on("b", "virsh destroy vm1")
	h.start("b")

	t.Log("after an offline migration the guest boots on the destination")
	h.on("b", "virsh destroy vm1")
	h.on("b", h.migration("--offline", "a"))
	h.start("a")
	h.refuses("b", "virsh start vm1", "has ended")
}

func newLibvirtHosts(t *testing.T) *libvirtHosts {
	page, err := os.ReadFile("../docs/use/libvirt.md")
	if err != nil {
		t.Fatal(err)
	}
	h := &libvirtHosts{newHosts(t), string(page)}
	// The hosts share a network namespace, and reach each other's libvirtd under /hosts instead
	// of by SSH. In a container, libvirt cannot use control groups or mount namespaces.
	h.run(`create a localsnap-node libvirtd
		mkdir -p "$DIR"/a/root/var/lib/localsnap/chunkserver{2,3}
		echo LOCALSNAP_NODE=--id=a --address=127.0.0.1 --bootstrap --disk=/var/lib/localsnap/chunkserver{2,3} >"$DIR/a/root/etc/localsnap/node.conf"
		create b localsnap-gateway libvirtd
		sed -i 's/^LOCALSNAP_ARGS=/&--nbd-port=10810 /' "$DIR/b/root/etc/localsnap/gateway.conf"
		for host in a b; do
			mkdir -p "$DIR/sockets/$host"
			etc=$DIR/$host/root/etc
			echo "127.0.0.1 localhost a b" >"$etc/hosts"
			echo "host_uuid = \"$(cat /proc/sys/kernel/random/uuid)\"" >>"$etc/libvirt/libvirtd.conf"
			printf 'cgroup_controllers = []\nnamespaces = []\nremember_owner = 0\nmax_core = 0\n' >>"$etc/libvirt/qemu.conf"
		done
		boot a --bind="$DIR/sockets:/hosts" --bind="$DIR/sockets/a:/run/libvirt" --private-network
		boot b --bind="$DIR/sockets:/hosts" --bind="$DIR/sockets/b:/run/libvirt" --network-namespace-path="/proc/$(cat "$DIR/a/pid")/ns/net"`)
	setUp := examples(t, "use/libvirt.md", "Set up each host")[0]
	for _, host := range []string{"a", "b"} {
		if err := setUp.Check(h.on(host, setUp.Script)); err != nil {
			t.Error(err)
		}
		h.on(host, `pid() { systemctl show -p MainPID `+gatewayUnits[host]+`; }; before=$(pid); localsnap libvirt-setup; test "$(pid)" = "$before"`)
	}
	return h
}

var codeBlock = regexp.MustCompile("(?s)```\\w+\n(.*?)```")

// block returns the page's first code block that contains text.
func (h *libvirtHosts) block(text string) string {
	h.t.Helper()
	for _, match := range codeBlock.FindAllStringSubmatch(h.page, -1) {
		if strings.Contains(match[1], text) {
			return match[1]
		}
	}
	h.t.Fatalf("docs/use/libvirt.md has no code block with %q", text)
	return ""
}

// migration returns the page's migration command with the given flag.
func (h *libvirtHosts) migration(flag, to string) string {
	return strings.Replace(h.block("migrate "+flag), "qemu+ssh://OTHER/system", "qemu+unix:///system?socket=/hosts/"+to+"/libvirt-sock", 1)
}

func socketURI(export string) string {
	return "'nbd+unix:///" + export + "?socket=/run/localsnap-gateway/nbd.sock'"
}

const guestSerial = "/var/log/libvirt/qemu/vm1.serial"

func (h *libvirtHosts) writeGuest(export string) {
	h.t.Helper()
	qemu.BuildGuest(h.t, filepath.Join(h.dir, "sockets", "guest"))
	h.on("a", "qemu-io -f raw -c 'write -s /hosts/guest 0 512' "+socketURI(export))
}

// define defines vm1 with further children of <domain> and of <devices>.
func (h *libvirtHosts) define(host, domain, devices, export string) {
	h.t.Helper()
	definition := fmt.Sprintf(`<domain type='qemu'>
		<name>vm1</name><uuid>7d1a1c1e-52f3-4c0b-9d55-0f6c1f0a9b11</uuid><memory unit='MiB'>16</memory>
		<os><type arch='x86_64' machine='pc'>hvm</type></os>
		<devices><serial type='file'><source path='%s'/></serial>%s</devices>%s</domain>`, guestSerial, devices, domain)
	h.on(host, "cat >/tmp/vm1.xml <<'END'\n"+strings.ReplaceAll(definition, "vm:KEY", export)+"\nEND\nvirsh define /tmp/vm1.xml")
}

// export returns the export of the volume's only reservation.
func (h *libvirtHosts) export() string {
	h.t.Helper()
	list := h.on("a", "localsnap reservation list /vm1")
	lines := strings.Split(list, "\n")
	if len(lines) != 2 {
		h.t.Fatalf("want one reservation, got:\n%s", list)
	}
	return strings.Fields(lines[1])[0]
}

func (h *libvirtHosts) wantExport(want string) {
	h.t.Helper()
	if got := h.export(); got != want {
		h.t.Fatalf("the volume is reserved for %s, want %s", got, want)
	}
}

// start boots vm1 and waits for its I/O. The guest expects its sectors to be zero at boot.
func (h *libvirtHosts) start(host string) {
	h.t.Helper()
	h.on(host, "qemu-io -f raw -c 'write -z 32k 32k' "+socketURI(h.export())+"\nvirsh start vm1")
	h.awaitProgress(host)
}

func (h *libvirtHosts) awaitProgress(host string) {
	h.t.Helper()
	qemu.AwaitGuest(h.t, time.Minute, filepath.Join(h.dir, host, "root", guestSerial))
}

// refuses runs a script that must fail with the given message.
func (h *libvirtHosts) refuses(host, script, message string) {
	h.t.Helper()
	if out, err := h.try(h.ctx, `on "$@"`, host, script); err == nil || !strings.Contains(out, message) {
		h.t.Fatalf("%s: got error %v and output %q, want a failure with %q", script, err != nil, out, message)
	}
}
