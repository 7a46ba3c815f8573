package integration

import (
	"context"
	"encoding/json"
	"encoding/xml"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
)

// TestVirtualMachineMoves migrates a guest twice with QEMU and the libvirt hook. The guest
// verifies every sector that it reads. The destination gets no I/O until the source has ended:
// a killed source must be released, and one that disconnects cleanly hands over by itself.
func TestVirtualMachineMoves(t *testing.T) {
	need(t, "qemu-system-x86_64", "gcc", "nbdcopy", "nbdinfo")
	t.Parallel()
	ctx := testContext(t, 5*time.Minute)
	dir := t.TempDir()
	c := start(t, dir)
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(c.Client().CreateFile(ctx, client.CreateFileRequest{User: user, File: "/vm", Size: 1}))
	guest := filepath.Join(dir, "guest")
	buildGuest(t, guest)
	must(nbdcopy(ctx, guest, c.URI("/vm"), func(int) {}))
	r, err := c.Client().CreateReservation(ctx, client.CreateReservationRequest{User: user, File: "/vm", Machine: "m1", Device: "vda"})
	must(err)

	h := newHook(t, c)
	definition := fmt.Sprintf(`<domain type='qemu'>
  <devices>
    <disk type='network' device='disk'>
      <source protocol='nbd' name='%s'>
        <host transport='unix' socket='/run/localsnap-gateway/nbd.sock'/>
        <reconnect delay='60'/>
      </source>
      <target dev='vda' bus='virtio'/>
    </disk>
  </devices>
</domain>`, r.Export())
	from := startVM(t, c, definition)
	for i, end := range []func(){
		func() {
			from.kill()
			must(wait(ctx, "the gateway to notice", func() (bool, error) {
				open, err := c.Client().ListAttachments(ctx, client.ListAttachmentsRequest{})
				return len(open.Attachments) == 0, err
			}))
			h.call(ctx, definition, "release", "end")
		},
		func() { from.execute("quit", nil) },
	} {
		awaitGuest(ctx, t, from.serial)
		moved := h.call(ctx, definition, "migrate", "begin")
		h.call(ctx, moved, "prepare", "begin")
		to := startVM(t, c, moved, "-incoming", "unix:"+filepath.Join(dir, fmt.Sprint("migration", i)))
		from.execute("migrate", map[string]any{"uri": "unix:" + filepath.Join(dir, fmt.Sprint("migration", i))})
		must(wait(ctx, "the migration", func() (bool, error) {
			var status struct{ Status string }
			must(json.Unmarshal(to.execute("query-status", nil), &status))
			return status.Status == "running", nil
		}))
		open, err := c.Client().ListAttachments(ctx, client.ListAttachmentsRequest{})
		must(err)
		// The guest may have moved between a write and the dot that reports it. A second dot needs I/O.
		printed := strings.TrimPrefix(to.output(), ".")
		if len(open.Attachments) != 1 || "disk:"+open.Attachments[0].Reservation != from.disk.Source.Name || printed != "" {
			t.Errorf("destination printed %q with attachments %+v; want no I/O and only the source attached", to.output(), open.Attachments)
		}
		end()
		awaitGuest(ctx, t, to.serial)
		if _, err := run(ctx, dir, "nbdinfo", c.URI(from.disk.Source.Name)); err == nil {
			t.Error("the source's export can still be opened")
		}
		from, definition = to, moved
	}
}

// libvirt does not tell the destination's hook that a migration was offline or refused.
func TestLibvirtHookAbandonedMigration(t *testing.T) {
	t.Parallel()
	ctx := testContext(t, 2*time.Minute)
	c := start(t, t.TempDir())
	if err := c.Client().CreateFile(ctx, client.CreateFileRequest{User: user, File: "/vm", Size: 1}); err != nil {
		t.Fatal(err)
	}
	r, err := c.Client().CreateReservation(ctx, client.CreateReservationRequest{User: user, File: "/vm", Machine: "m1", Device: "vda"})
	if err != nil {
		t.Fatal(err)
	}
	want := func(when string, n int) {
		t.Helper()
		got, err := c.Client().GetReservations(ctx, client.ReservationsRequest{User: user, File: "/vm"})
		isSource := func(other client.Reservation) bool { return other.UUID == r.UUID }
		if err != nil || len(got.Reservations) != n || !slices.ContainsFunc(got.Reservations, isSource) {
			t.Fatalf("%s: got %+v, %v; want %d reservations including the source's", when, got.Reservations, err, n)
		}
	}
	h := newHook(t, c)
	for _, form := range []string{
		`<domain><devices><disk type='network'><source protocol='nbd' name='%s'><reconnect delay='1'/></source></disk></devices></domain>`,
		`<domain xmlns:qemu='q'><qemu:commandline><qemu:arg value='driver=nbd,export=%s'/></qemu:commandline></domain>`,
	} {
		source := fmt.Sprintf(form, r.Export())
		destination := h.call(ctx, source, "migrate", "begin")
		h.call(ctx, source, "release", "end")
		want("after an abandoned migration and a shutdown", 1)
		h.call(ctx, destination, "prepare", "begin")
		h.call(ctx, destination, "prepare", "begin")
		want("during a migration", 2)
		h.call(ctx, destination, "release", "end")
		want("after a canceled migration", 1)
	}
}

// hook runs deploy/libvirt/qemu against a cluster.
type hook struct {
	t   *testing.T
	env []string
}

func newHook(t *testing.T, c *Cluster) hook {
	dir := t.TempDir()
	if err := os.Symlink(binary, filepath.Join(dir, "localsnap")); err != nil {
		t.Fatal(err)
	}
	conf := filepath.Join(dir, "libvirt.conf")
	if err := os.WriteFile(conf, fmt.Appendf(nil, "LOCALSNAP_SERVERS=%s\nLOCALSNAP_USER=%s\n", c.server(0), user), 0o644); err != nil {
		t.Fatal(err)
	}
	return hook{t, append(os.Environ(), "PATH="+dir+":"+os.Getenv("PATH"), "LOCALSNAP_LIBVIRT_CONF="+conf)}
}

// call runs the hook as libvirt does, and returns its output.
func (h hook) call(ctx context.Context, definition string, args ...string) string {
	h.t.Helper()
	cmd := exec.CommandContext(ctx, "../deploy/libvirt/qemu", append(append([]string{"vm"}, args...), "-")...)
	cmd.Env, cmd.Stdin = h.env, strings.NewReader(definition)
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		h.t.Fatalf("hook %v: %v\n%s", args, err, &stderr)
	}
	return string(out)
}

// vm is a QEMU that runs testdata/guest.S from its disk.
type vm struct {
	t       *testing.T
	disk    diskDefinition
	serial  string
	kill    func()
	qmp     net.Conn
	replies *json.Decoder
}

// diskDefinition is the <disk> element of a domain definition.
type diskDefinition struct {
	Source struct {
		Name string `xml:"name,attr"`
	} `xml:"source"`
	Geometry []struct {
		Cyls  int `xml:"cyls,attr"`
		Heads int `xml:"heads,attr"`
		Secs  int `xml:"secs,attr"`
	} `xml:"geometry"`
}

// startVM starts QEMU as libvirt would for a definition. It is killed when the test ends.
func startVM(t *testing.T, c *Cluster, definition string, args ...string) *vm {
	t.Helper()
	var domain struct {
		Disk diskDefinition `xml:"devices>disk"`
	}
	if err := xml.Unmarshal([]byte(definition), &domain); err != nil {
		t.Fatalf("%v in %s", err, definition)
	}
	dir := t.TempDir()
	v := &vm{t: t, disk: domain.Disk, serial: filepath.Join(dir, "serial")}
	device := "virtio-blk-pci,drive=disk"
	if g := v.disk.Geometry; len(g) == 1 {
		device += fmt.Sprintf(",cyls=%d,heads=%d,secs=%d", g[0].Cyls, g[0].Heads, g[0].Secs)
	}
	qemu, err := LookPath("qemu-system-x86_64")
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(qemu, append([]string{
		"-display", "none", "-nodefaults", "-m", "16", "-accel", "tcg", "-serial", "file:" + v.serial,
		"-qmp", "unix:" + filepath.Join(dir, "qmp") + ",server=on,wait=off",
		"-blockdev", "driver=nbd,node-name=disk,reconnect-delay=60,server.type=unix,server.path=" + filepath.Join(c.dir, "nbd.sock") + ",export=" + v.disk.Source.Name,
		"-device", device,
	}, args...)...)
	var stderr strings.Builder
	cmd.Stderr = &stderr
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	v.kill = func() { cmd.Process.Kill(); cmd.Wait() }
	t.Cleanup(func() {
		v.kill()
		if t.Failed() {
			t.Logf("QEMU of %s: %s", v.disk.Source.Name, stderr.String())
		}
	})
	err = wait(testContext(t, time.Minute), "QEMU's monitor", func() (bool, error) {
		v.qmp, err = net.Dial("unix", filepath.Join(dir, "qmp"))
		return err == nil, nil
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { v.qmp.Close() })
	v.replies = json.NewDecoder(v.qmp)
	v.execute("qmp_capabilities", nil)
	return v
}

// execute runs a QMP command.
func (v *vm) execute(command string, arguments map[string]any) json.RawMessage {
	v.t.Helper()
	v.qmp.SetDeadline(time.Now().Add(time.Minute))
	request := map[string]any{"execute": command}
	if arguments != nil {
		request["arguments"] = arguments
	}
	if err := json.NewEncoder(v.qmp).Encode(request); err != nil {
		v.t.Fatalf("%s: %v", command, err)
	}
	for { // skip the greeting and events
		var reply struct{ Return, Error json.RawMessage }
		if err := v.replies.Decode(&reply); err != nil || reply.Error != nil {
			v.t.Fatalf("%s: %v, %s", command, err, reply.Error)
		}
		if reply.Return != nil {
			return reply.Return
		}
	}
}

func (v *vm) output() string { return guestOutput(v.t, v.serial) }

// buildGuest assembles testdata/guest.S into a boot sector.
func buildGuest(t *testing.T, path string) {
	t.Helper()
	if _, err := run(t.Context(), "", "gcc", "-m32", "-nostdlib", "-Wl,--oformat=binary,-Ttext=0x7c00,--build-id=none", "-o", path, "testdata/guest.S"); err != nil {
		t.Fatal(err)
	}
}

// guestOutput returns the guest's serial output: a dot for every 16 sectors, X for wrong data,
// and E for an I/O error.
func guestOutput(t *testing.T, serial string) string {
	t.Helper()
	text, err := os.ReadFile(serial)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// awaitGuest waits until the guest has verified and rewritten all its 64 sectors once more.
func awaitGuest(ctx context.Context, t *testing.T, serial string) {
	t.Helper()
	before := len(guestOutput(t, serial))
	err := wait(ctx, "the guest's I/O", func() (bool, error) {
		text := guestOutput(t, serial)
		if wrong := strings.Trim(text, "."); wrong != "" {
			return false, fmt.Errorf("the guest reports %q (X: wrong data, E: I/O error)", wrong)
		}
		return len(text) >= before+5, nil
	})
	if err != nil {
		t.Fatal(err)
	}
}
