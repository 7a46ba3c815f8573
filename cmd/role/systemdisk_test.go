package role

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/internal/node/drives"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/testneed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// A systemRig is a node whose own directory and gateway are on a small system disk. Its drive is not.
type systemRig struct {
	*driveRig
	disk string
}

func newSystemRig(t *testing.T) systemRig {
	tier.Full(t)
	r := systemRig{newDriveRig(t, 1), t.TempDir()}
	err := unix.Mount("tmpfs", r.disk, "tmpfs", 0, "size=1m,nr_inodes=64")
	if errors.Is(err, unix.EPERM) {
		testneed.Missing(t, "the right to mount")
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { unix.Unmount(r.disk, unix.MNT_DETACH) })
	r.Dir = filepath.Join(r.disk, "node")
	r.Gateway = &Gateway{Dir: filepath.Join(r.disk, "gateway"), NBD: r.Chunkservers[0].Listen.Plus(1), Socket: filepath.Join(t.TempDir(), "nbd")}
	r.restart(unchanged)
	r.expect("1 chunkserver0 serving")
	return r
}

// fill creates files of a size until the disk is full.
func (r systemRig) fill(size int) error {
	for i := 0; ; i++ {
		err := os.WriteFile(filepath.Join(r.disk, fmt.Sprint("log", i)), make([]byte, size), 0o600)
		if errors.Is(err, syscall.ENOSPC) {
			return nil
		} else if err != nil {
			return err
		}
	}
}

func (r systemRig) remount(flags uintptr) error {
	return unix.Mount("", r.disk, "", unix.MS_REMOUNT|flags, "")
}

func (r systemRig) gatewayServes() bool {
	_, err := os.Stat(r.Gateway.socket())
	return err == nil
}

// After a reboot, the drive and the gateway start whatever has happened to the system disk.
func TestNodeStartsWithBadSystemDisk(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	for name, fault := range map[string]func(systemRig) error{
		"full":      func(r systemRig) error { return r.fill(1 << 20) },
		"no inodes": func(r systemRig) error { return r.fill(0) },
		"read-only": func(r systemRig) error { return r.remount(unix.MS_RDONLY) },
		"emptied": func(r systemRig) error {
			return filepath.WalkDir(r.disk, func(path string, entry fs.DirEntry, err error) error {
				if err != nil || entry.IsDir() || entry.Name() == drives.File {
					return err
				}
				return os.Truncate(path, 0)
			})
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newSystemRig(t)
			r.restart(func() error {
				err := os.WriteFile(filepath.Join(r.Gateway.Dir, originFile), []byte("an earlier boot"), 0o600)
				return errors.Join(err, fault(r))
			})
			r.expect("1 chunkserver0 serving")
			if !r.gatewayServes() {
				t.Error("the gateway has not started")
			}
			if _, err := Claim(r.Dir); err == nil {
				t.Error("the node's directory is not locked")
			}
			d := r.measureSystemDisks()[0]
			got := map[string]bool{"full": d.Free == 0, "no inodes": d.FreeInodes == 0, "read-only": d.ReadOnly}
			for state, measured := range got {
				if measured != (state == name) {
					t.Errorf("the node measures %+v", d)
				}
			}
		})
	}
}

// A gateway that cannot create its socket waits for the disk, and the drive does not wait for the gateway.
func TestGatewayWaitsForSystemDisk(t *testing.T) {
	tier.Full(t)
	r := newSystemRig(t)
	r.restart(func() error {
		r.Gateway.Socket = ""
		return r.remount(unix.MS_RDONLY)
	})
	r.expect("1 chunkserver0 serving")
	if err := r.remount(0); err != nil {
		t.Fatal(err)
	}
	polltest.Await(t, "the gateway to start", r.gatewayServes)
}

// Unreadable records stop only the drives. Neither the node nor the leader takes them for none.
func TestDrivesWaitForTheirRecords(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	r := &driveRig{Node: newNode(t, "m1", 1), t: t, stop: func() {}}
	r.Bootstrap, r.Address = true, r.Server.Members[0].At.HostPort
	r.NewChunkserver = func(int) *Chunkserver { return r.Chunkservers[0] }
	users := client.New(address.Texts(r.servers())...)
	defer users.HTTP.CloseIdleConnections()
	await := func(what string, is func(client.Node) bool) {
		t.Helper()
		polltest.Await(t, what, func() bool {
			reply, err := users.ListNodes(ctx, client.ListNodesRequest{})
			return err == nil && len(reply.Nodes) == 1 && is(reply.Nodes[0])
		})
	}
	serves := func(n client.Node) bool {
		return len(n.SystemDisks) == 1 && len(n.Drives) == 1 && n.Drives[0].Name == "m1:1" && n.Drives[0].State.Works()
	}
	r.restart(unchanged)
	await("the drive", serves)

	file := filepath.Join(r.Dir, drives.File)
	var records []byte
	r.restart(func() (err error) {
		records, err = os.ReadFile(file)
		return errors.Join(err, os.Truncate(file, 0))
	})
	await("the notice", func(n client.Node) bool {
		if len(n.SystemDisks) > 0 {
			t.Fatal("the node has reported that it has no drives")
		}
		return n.ClockOffset != nil
	})
	if r.addDrive(drives.Record{Dir: t.TempDir()}) == nil {
		t.Error("a drive was added")
	}
	if text, _ := os.ReadFile(file); len(text) > 0 || r.localServer(r.Chunkservers[0].Listen.String()) != nil {
		t.Fatal("the node has replaced the records, or started a drive")
	}
	if err := os.WriteFile(file, records, 0o600); err != nil {
		t.Fatal(err)
	}
	await("the drive to return", serves)
}
