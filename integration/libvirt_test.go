package integration

import (
	"context"
	"encoding/xml"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/integration/internal/qemu"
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
	qemu.BuildGuest(t, guest)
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
			from.Kill()
			must(wait(ctx, "the gateway to notice", func() (bool, error) {
				open, err := c.Client().ListAttachments(ctx, client.ListAttachmentsRequest{})
				return len(open.Attachments) == 0, err
			}))
			h.call(ctx, definition, "release", "end")
		},
		func() { from.Execute("quit", nil) },
	} {
		qemu.AwaitGuest(t, time.Minute, from.Serial)
		moved := h.call(ctx, definition, "migrate", "begin")
		h.call(ctx, moved, "prepare", "begin")
		to := startVM(t, c, moved, "-incoming", "unix:"+filepath.Join(dir, fmt.Sprint("migration", i)))
		from.Execute("migrate", map[string]any{"uri": "unix:" + filepath.Join(dir, fmt.Sprint("migration", i))})
		must(wait(ctx, "the migration", func() (bool, error) { return to.Status("query-status") == "running", nil }))
		open, err := c.Client().ListAttachments(ctx, client.ListAttachmentsRequest{})
		must(err)
		// The guest may have moved between a write and the dot that reports it. A second dot needs I/O.
		printed := strings.TrimPrefix(qemu.Output(t, to.Serial), ".")
		if len(open.Attachments) != 1 || "disk:"+open.Attachments[0].Reservation != from.export || printed != "" {
			t.Errorf("destination printed %q with attachments %+v; want no I/O and only the source attached", qemu.Output(t, to.Serial), open.Attachments)
		}
		end()
		qemu.AwaitGuest(t, time.Minute, to.Serial)
		if _, err := run(ctx, dir, "nbdinfo", c.URI(from.export)); err == nil {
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

// A key belongs to one domain at a time, also after a crash of its host, and is parked when that stops.
func TestLibvirtHookParksKey(t *testing.T) {
	t.Parallel()
	ctx := testContext(t, 2*time.Minute)
	c, key := start(t, t.TempDir()), uuid.NewString()
	err := wait(ctx, "a reservation with a key", func() (bool, error) {
		err := c.Client().CreateFile(ctx, client.CreateFileRequest{User: user, File: "/vm", Size: 1})
		if err == nil {
			_, err = c.Client().CreateReservation(ctx, client.CreateReservationRequest{User: user, File: "/vm", Machine: "m1", Device: "vda", Key: key})
		}
		if client.Refused(err, client.NotSupported) { // the format is not raised yet
			return false, nil
		}
		return true, err
	})
	if err != nil {
		t.Fatal(err)
	}
	h := newHook(t, c)
	definition := `<domain xmlns:qemu='q'><qemu:commandline><qemu:arg value='driver=nbd,export=vm:` + key + `'/></qemu:commandline></domain>`
	for _, step := range []struct {
		call, refusal string
		parked        bool
	}{
		{"one prepare begin", "", false}, {"one prepare begin", "", false}, {"one started begin", "", false},
		{"two prepare begin", "in use by virtual machine one", false}, {"two release end", "", false},
		{"one release end", "", true}, {"one release end", "", true},
	} {
		_, err := h.try(ctx, definition, strings.Fields(step.call)...)
		if (err != nil) != (step.refusal != "") || err != nil && !strings.Contains(err.Error(), step.refusal) {
			t.Fatalf("%s: %v, want refusal %q", step.call, err, step.refusal)
		}
		got, err := c.Client().GetReservations(ctx, client.ReservationsRequest{User: user, Key: key})
		if err != nil || len(got.Reservations) != 1 || got.Reservations[0].Parked != step.parked {
			t.Fatalf("after %s: %+v, %v; want one reservation, parked: %v", step.call, got.Reservations, err, step.parked)
		}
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
	if err := os.WriteFile(conf, fmt.Appendf(nil, "LOCALSNAP_SERVERS=%s\nLOCALSNAP_USER=%s\n", c.Server(0), user), 0o644); err != nil {
		t.Fatal(err)
	}
	return hook{t, append(os.Environ(), "PATH="+dir+":"+os.Getenv("PATH"), "LOCALSNAP_LIBVIRT_CONF="+conf)}
}

// call runs the hook as libvirt does, and returns its output.
func (h hook) call(ctx context.Context, definition string, args ...string) string {
	h.t.Helper()
	out, err := h.try(ctx, definition, append([]string{"vm"}, args...)...)
	if err != nil {
		h.t.Fatal(err)
	}
	return out
}

// try is like call, but takes the domain's name as the first argument, and returns the hook's failure.
func (h hook) try(ctx context.Context, definition string, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, "../deploy/libvirt/qemu", append(args, "-")...)
	cmd.Env, cmd.Stdin = h.env, strings.NewReader(definition)
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("hook %v: %w\n%s", args, err, &stderr)
	}
	return string(out), nil
}

// vm is a QEMU with the export of its disk.
type vm struct {
	*qemu.Machine
	export string
}

// startVM starts QEMU as libvirt would for a definition.
func startVM(t *testing.T, c *Cluster, definition string, args ...string) vm {
	t.Helper()
	var domain struct {
		Disk struct {
			Source struct {
				Name string `xml:"name,attr"`
			} `xml:"source"`
			Geometry []struct {
				Cyls  int `xml:"cyls,attr"`
				Heads int `xml:"heads,attr"`
				Secs  int `xml:"secs,attr"`
			} `xml:"geometry"`
		} `xml:"devices>disk"`
	}
	if err := xml.Unmarshal([]byte(definition), &domain); err != nil {
		t.Fatalf("%v in %s", err, definition)
	}
	export, device := domain.Disk.Source.Name, ""
	if g := domain.Disk.Geometry; len(g) == 1 {
		device = fmt.Sprintf(",cyls=%d,heads=%d,secs=%d", g[0].Cyls, g[0].Heads, g[0].Secs)
	}
	return vm{qemu.Start(t, filepath.Join(c.dir, "nbd.sock"), export, device, args...), export}
}
