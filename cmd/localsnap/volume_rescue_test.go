package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/role"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
	"github.com/localsnap/localsnap/internal/launch"
)

// A snapshot and a volume are deleted after the backup of the metadata, and another volume is rolled back. After the
// restore, the commands refuse them until they are rescued, rolled back or deleted.
func TestRescueCommand(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	dir, port := t.TempDir(), freePorts(t)
	in := func(name string) string { return filepath.Join(dir, name) }
	servers := []address.Server{{HostPort: address.Loopback(port)}}
	members := []address.Member{{ID: "s1", At: servers[0]}}
	o := &administrator{t: t, ctx: ctx, flags: []string{"--user=root", "--servers=" + servers[0].String()}}

	var log syncedLog
	stopServer := launch.Run(t, (&role.Server{ID: "s1", Members: members, Dir: in("s1"), Log: slog.New(slog.NewTextHandler(&log, nil))}).Run)
	for id := 1; id <= 3; id++ {
		launch.Run(t, (&role.Chunkserver{Dir: in(fmt.Sprint("c", id)), Listen: address.Loopback(port + 30 + id), Servers: servers, Store: smallStore}).Run)
	}
	launch.Run(t, (&role.Gateway{Dir: in("gateway"), Socket: in("nbd.sock"), Servers: servers}).Run)
	gateway := "--gateway=" + in("nbd.sock")

	if err := os.WriteFile(in("disk.raw"), bytes.Repeat([]byte{0xa5}, 1<<16), 0o600); err != nil {
		t.Fatal(err)
	}
	o.run("copyset", "list", "--wait")
	o.run("volume", "import", in("disk.raw"), "/db", gateway)
	o.run("volume", "import", in("disk.raw"), "/gone", gateway)
	o.run("volume", "create", "/intact", "1G")
	o.run("snapshot", "create", "/db@kept")
	o.run("snapshot", "create", "/gone@lost")
	o.run("cluster", "backup", in("backup"))
	o.expectRefusal("is not a regular file", "cluster", "backup", dir)
	o.expectRefusal("the directory "+in("absent")+" does not exist", "cluster", "backup", in("absent/backup"))

	o.run("snapshot", "rollback", "/db@kept")
	disk, err := nbd.Client{Address: in("nbd.sock")}.Open(ctx, "/db")
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(disk.WriteAt(ctx, []byte("newer"), 0), disk.Close(true)); err != nil {
		t.Fatal(err)
	}
	o.run("snapshot", "delete", "/gone@lost")
	polltest.Await(t, "the snapshot to be gone", func() bool { return !strings.Contains(o.run("snapshot", "list", "/gone"), "lost") })
	o.run("volume", "delete", "/gone", "--now")
	polltest.Await(t, "the purge of the chunk", func() bool { return strings.Contains(log.String(), "chunks=1 snapshots=0") })
	stopServer()
	o.expectRefusal("disk.raw: the metadata backup was not closed cleanly, or has been corrupted since: use another copy",
		"cluster", "restore", in("disk.raw"), "--data", in("restored"), "--id=s1", "--server=s1="+servers[0].String())
	o.run("cluster", "restore", in("backup"), "--data", in("restored"), "--id=s1", "--server=s1="+servers[0].String())
	launch.Run(t, (&role.Server{ID: "s1", Members: members, Dir: in("restored")}).Run)

	polltest.Await(t, "the mark of the volume", func() bool { return strings.Contains(o.run("volume", "list"), "error: deleted") })
	o.run("volume", "export", "/db@kept", in("early.raw"), gateway)
	for advice, command := range map[string][]string{
		"changes nothing until an administrator accepts": {"volume", "delete", "/gone", "--timeout=500ms"},
		"the restore of the metadata is not accepted":    {"doctor"},
		"backup was not replaced":                        {"cluster", "backup", in("backup"), "--force"},
		"export one of its snapshots":                    {"volume", "export", "/intact", in("refused.raw"), gateway},
		"localsnap volume rescue /gone":                  {"volume", "export", "/gone", in("refused.raw"), gateway},
		"are permanently lost":                           {"cluster", "accept-access"},
	} {
		o.expectRefusal(advice, command...)
	}
	if said := o.run("cluster", "accept-access", "--yes"); !strings.Contains(said, "accepted the restore") {
		t.Errorf("the acceptance says %q", said)
	}

	for advice, command := range map[string][]string{
		"localsnap volume rescue /gone": {"volume", "export", "/gone", in("refused.raw"), gateway},
		"has lost its content":          {"snapshot", "rollback", "/gone@lost"},
	} {
		o.expectRefusal(advice, command...)
	}

	o.run("volume", "export", "/db@kept", in("kept.raw"), gateway)
	o.run("volume", "rescue", "/gone@lost")
	o.run("volume", "rescue", "/gone")
	if list := o.run("volume", "list"); !strings.Contains(list, "error: deleted, read-only") {
		t.Errorf("the list does not show the rescue:\n%s", list)
	}
	o.expectRefusal("copy it with an NBD client", "volume", "export", "/gone", in("refused.raw"), gateway)

	polltest.Await(t, "the mark of /db", func() bool { return strings.Contains(o.run("volume", "list"), "error: rolled") })
	if said := o.run("snapshot", "rollback", "/db@kept"); !strings.Contains(said, "volume rescue /db@") {
		t.Errorf("the rollback of an affected volume says %q", said)
	}

	o.run("snapshot", "delete", "/gone@lost")
	o.run("volume", "delete", "/gone")
	polltest.Await(t, "the marks to be gone", func() bool {
		return !strings.Contains(o.run("volume", "list"), "error")
	})
}

func TestShowExplainsPlaceholder(t *testing.T) {
	t.Parallel()
	details := volumeDetails{Attachments: []client.Attachment{{Gateway: fsm.UnknownGateway}}}
	if lines := details.attachmentLines(); len(lines) != 1 || !strings.Contains(lines[0], "not fenced yet") {
		t.Errorf("the placeholder of a restore is shown as %q", lines)
	}
}

// expectRefusal runs a command that must fail, and print some advice.
func (o *administrator) expectRefusal(advice string, command ...string) {
	o.t.Helper()
	var output strings.Builder
	code := execute(o.ctx, append(command, o.flags...), &output, &output)
	if code == 0 || !strings.Contains(output.String(), advice) {
		o.t.Errorf("%q: exit code %d, and the output lacks %q:\n%s", command, code, advice, &output)
	}
}
