package role

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/testneed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// The gateway of a QEMU disk loses the volume. QEMU resumes without an error if there was no other
// writer, and otherwise does not overwrite that writer's data.
func TestQEMUComesBack(t *testing.T) {
	tier.Full(t)
	testneed.Programs(t, "qemu-io")
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	d, users := startDev(t)
	name, err := os.ReadFile(filepath.Join(d.gateway.Dir, "gateway"))
	if err != nil {
		t.Fatal(err)
	}
	var controls []string
	for _, s := range d.servers {
		controls = append(controls, s.node.Self().Control)
	}
	// To the leader this is a later run of the gateway, and takes its volumes.
	thief := connectGateway(t, controls, string(name), nil)
	disks := []*qemuDisk{
		{path: "/read", delay: 30, want: "wrote 4096/4096 bytes at offset 4096"},
		{path: "/written", delay: 1, want: "write failed: Input/output error"},
	}
	for _, q := range disks {
		if err := users.CreateFile(ctx, client.CreateFileRequest{User: "ann", File: q.path, Size: 1}); err != nil {
			t.Fatal(err)
		}
		q.start(ctx, t, d.gateway.unix.Addr().String())
		q.say(t, "write -P 1 0 4k\n")
	}
	polltest.Await(t, "QEMU to write", func() bool { return d.gateway.session.Stats().Traffic.Writes == 2 })
	for _, q := range disks {
		v, err := thief.Attach(ctx, wire.Open{Path: q.path, ReadOnly: q.path == "/read"})
		if err == nil {
			err = v.Close(ctx)
		}
		if err != nil {
			t.Fatal(err)
		}
		q.say(t, "write -P 2 4k 4k\n")
		q.commands.Close()
	}
	for _, q := range disks {
		if err := q.program.Wait(); !strings.Contains(q.out.String(), q.want) {
			t.Errorf("%s was taken away: %v\n%s", q.path, err, q.out.String())
		}
	}
}

// qemuDisk is a QEMU that has an export of a gateway, and connects again when it is cut off.
type qemuDisk struct {
	path, want string
	delay      int // for how many seconds it tries to connect again
	program    *exec.Cmd
	commands   io.WriteCloser
	out        strings.Builder
}

func (q *qemuDisk) start(ctx context.Context, t *testing.T, socket string) {
	t.Helper()
	q.program = exec.CommandContext(ctx, "qemu-io", "--image-opts",
		fmt.Sprintf("driver=nbd,server.type=unix,server.path=%s,reconnect-delay=%d,export=%s", socket, q.delay, q.path))
	q.program.Stdout, q.program.Stderr = &q.out, &q.out
	var err error
	if q.commands, err = q.program.StdinPipe(); err == nil {
		err = q.program.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
}

func (q *qemuDisk) say(t *testing.T, command string) {
	t.Helper()
	if _, err := io.WriteString(q.commands, command); err != nil {
		t.Fatal(err)
	}
}
