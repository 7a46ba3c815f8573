// Package qemu runs a tiny guest in QEMU for tests. The guest (guest.S) boots from its disk, and then
// verifies and rewrites 64 sectors without a pause.
package qemu

import (
	_ "embed"
	"encoding/json"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/internal/launch"
)

// monitorTimeout bounds the wait for QEMU's monitor, and for each of its replies.
const monitorTimeout = time.Minute

//go:embed testdata/guest.S
var guestSource string

// BuildGuest assembles the guest into a boot sector.
func BuildGuest(t *testing.T, path string) {
	t.Helper()
	gcc := exec.CommandContext(t.Context(), "gcc", "-m32", "-nostdlib", "-Wl,--oformat=binary,-Ttext=0x7c00,--build-id=none", "-o", path, "-x", "assembler-with-cpp", "-")
	gcc.Stdin = strings.NewReader(guestSource)
	if out, err := gcc.CombinedOutput(); err != nil {
		t.Fatalf("assemble the guest: %v\n%s", err, out)
	}
}

// Output returns the guest's serial output: a dot for every 16 sectors, X for wrong data, and E for
// an I/O error.
func Output(t *testing.T, serial string) string {
	t.Helper()
	text, err := os.ReadFile(serial)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// AwaitGuest waits until the guest has verified and rewritten all its sectors once more.
func AwaitGuest(t *testing.T, timeout time.Duration, serial string) {
	t.Helper()
	before := len(Output(t, serial))
	polltest.AwaitWithin(t, timeout, "the guest's I/O", func() bool {
		text := Output(t, serial)
		if wrong := strings.Trim(text, "."); wrong != "" {
			t.Fatalf("the guest reports %q (X: wrong data, E: I/O error)", wrong)
		}
		return len(text) >= before+5
	})
}

// A Machine is a QEMU process.
type Machine struct {
	*launch.Process
	Serial string // the file that receives the guest's output

	t       *testing.T
	qmp     net.Conn
	replies *json.Decoder
}

// Start starts QEMU on an export of a gateway's socket. device has further options of the disk, each
// after a comma. The process is killed when the test ends.
func Start(t *testing.T, socket, export, device string, args ...string) *Machine {
	t.Helper()
	return start(t, "driver=nbd,open-timeout=60,reconnect-delay=60,server.type=unix,server.path="+socket+",export="+export, device, args)
}

// StartOnDevice is like Start, for a block device.
func StartOnDevice(t *testing.T, path string, args ...string) *Machine {
	t.Helper()
	return start(t, "driver=host_device,cache.direct=on,filename="+path, "", args)
}

func start(t *testing.T, blockdev, device string, args []string) *Machine {
	t.Helper()
	dir := t.TempDir()
	m := &Machine{t: t, Serial: filepath.Join(dir, "serial")}
	monitor, log := filepath.Join(dir, "qmp"), filepath.Join(dir, "log")
	m.Process = launch.Command(t, exec.Command("qemu-system-x86_64", append([]string{
		"-display", "none", "-nodefaults", "-m", "16", "-accel", "tcg", "-serial", "file:" + m.Serial,
		"-qmp", "unix:" + monitor + ",server=on,wait=off",
		"-blockdev", "node-name=disk," + blockdev,
		"-device", "virtio-blk-pci,drive=disk" + device,
	}, args...)...), log)
	t.Cleanup(func() {
		if text, _ := os.ReadFile(log); t.Failed() && len(text) > 0 {
			t.Logf("QEMU of %s: %s", blockdev, text)
		}
	})
	polltest.AwaitWithin(t, monitorTimeout, "QEMU's monitor", func() bool {
		m.qmp, _ = net.Dial("unix", monitor)
		return m.qmp != nil
	})
	t.Cleanup(func() { m.qmp.Close() })
	m.replies = json.NewDecoder(m.qmp)
	m.Execute("qmp_capabilities", nil)
	return m
}

// Execute runs a QMP command, and returns its result.
func (m *Machine) Execute(command string, arguments map[string]any) json.RawMessage {
	m.t.Helper()
	m.qmp.SetDeadline(time.Now().Add(monitorTimeout))
	request := map[string]any{"execute": command}
	if arguments != nil {
		request["arguments"] = arguments
	}
	if err := json.NewEncoder(m.qmp).Encode(request); err != nil {
		m.t.Fatalf("%s: %v", command, err)
	}
	for { // skip the greeting and events
		var reply struct{ Return, Error json.RawMessage }
		if err := m.replies.Decode(&reply); err != nil || reply.Error != nil {
			m.t.Fatalf("%s: %v, %s", command, err, reply.Error)
		}
		if reply.Return != nil {
			return reply.Return
		}
	}
}

// Status runs a query such as query-migrate, and returns the status in its result.
func (m *Machine) Status(query string) string {
	m.t.Helper()
	var result struct{ Status string }
	if err := json.Unmarshal(m.Execute(query, nil), &result); err != nil {
		m.t.Fatalf("%s: %v", query, err)
	}
	return result.Status
}
