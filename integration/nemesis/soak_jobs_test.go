package nemesis

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/sleep"
)

// A job performs round n of some work. The soak test repeats it until the time is up.
type job func(ctx context.Context, rng *rand.Rand, n int) error

// A soakVolume is written during the whole test.
type soakVolume struct {
	path string
	load workload
	*history
}

// write sends batches to v over a disk that stays open.
func (s *soak) write(v *soakVolume, d *disk) job {
	return func(_ context.Context, rng *rand.Rand, _ int) error { return v.writeBatch(d, v.load, rng) }
}

// rotate takes snapshots in quick succession and keeps two. The purges leave
// many small layers, which the primaries merge while the next purges run.
func (s *soak) rotate(v *soakVolume) job {
	return func(ctx context.Context, _ *rand.Rand, n int) error {
		name, oldest := fmt.Sprint("rotated", n), v.acknowledged()
		if _, err := s.api.CreateSnapshot(ctx, client.CreateSnapshotRequest{User: user, File: v.path, Name: name}); err != nil {
			return err
		}
		if n%100 == 0 {
			if _, err := s.check(ctx, v.path+"@"+name, v.history, oldest); err != nil {
				return err
			}
		}
		return s.api.DeleteSnapshot(ctx, client.DeleteSnapshotRequest{User: user, File: v.path, Name: fmt.Sprint("rotated", n-2)})
	}
}

// schedule checks the newest scheduled snapshot of v. A schedule rotates once a minute at most,
// so with renew each round also replaces the schedule and deletes its snapshots.
func (s *soak) schedule(v *soakVolume, renew bool) job {
	return func(ctx context.Context, _ *rand.Rand, n int) error {
		if n == 0 || renew {
			if err := s.cli(ctx, "schedule", "set", v.path, "--every=1m", "--keep=2"); err != nil {
				return err
			}
		}
		var newest string
		err := awaitJob(ctx, "a scheduled snapshot", func() (bool, error) {
			all, err := s.snapshots(ctx, v.path)
			for _, snap := range all {
				if snap.MadeBy == client.BySchedule && snap.Status == client.SnapshotDone {
					newest = snap.Name
				}
			}
			return newest != "" || n > 0, err // only the first run is due at once
		})
		if err == nil && newest != "" {
			_, err = s.check(ctx, v.path+"@"+newest, v.history, 0)
		}
		if err == nil && renew {
			err = s.cli(ctx, "schedule", "remove", v.path, "--snapshots")
		}
		return err
	}
}

// backUp backs v up, restores the backup and checks the result.
func (s *soak) backUp(v *soakVolume) job {
	return func(ctx context.Context, rng *rand.Rand, n int) error {
		restored, oldest := fmt.Sprint(v.path, "-restored", n), v.acknowledged()
		if s.killing.Load() && rng.IntN(2) == 0 {
			if err := s.cliKilled(ctx, rng, "backup", "create", v.path, s.repository); err != nil {
				return err
			}
		}
		if err := s.cli(ctx, "backup", "create", v.path, s.repository); err != nil {
			return err
		}
		if err := s.cli(ctx, "backup", "restore", s.repository, v.path, restored); err != nil {
			return err
		}
		if _, err := s.check(ctx, restored, v.history, oldest); err != nil {
			return err
		}
		return s.deleteVolume(ctx, restored)
	}
}

// prune prunes and verifies the repository beside the backups and restores.
func (s *soak) prune(ctx context.Context, _ *rand.Rand, _ int) error {
	if err := s.cli(ctx, "backup", "prune", s.repository, "--keep=2"); err != nil {
		return err
	}
	return s.cli(ctx, "backup", "verify", s.repository)
}

// branch clones a volume that is being written, flattens the clone under writes,
// and rolls the clone back and forward again. It checks the content after each step.
func (s *soak) branch(ctx context.Context, rng *rand.Rand, n int) error {
	v := s.volumes[n%len(s.volumes)]
	source, clone, oldest := fmt.Sprint(v.path, "@branch", n), fmt.Sprint("/clone", n), v.acknowledged()
	var (
		base, saved, latest image
		h                   *history
		d                   *disk
	)
	defer func() {
		if d != nil {
			d.close()
		}
	}()
	cli := func(args ...string) func() error { return func() error { return s.cli(ctx, args...) } }
	holds := func(want *image) func() error {
		return func() error {
			got, err := s.read(ctx, clone)
			if err != nil {
				return err
			}
			return got.match(*want, 0)
		}
	}
	write := func() (err error) {
		for i := 0; i < 8 && err == nil; i++ {
			err = h.writeBatch(d, mixedLoad, rng)
		}
		return err
	}
	detach := func() error { return s.detached(ctx, clone) }
	for i, step := range []func() error{
		cli("snapshot", "create", source),
		func() (err error) { base, err = s.check(ctx, source, v.history, oldest); return err },
		cli("clone", "create", source, clone),
		func() (err error) { h = newHistory(base); d, err = s.attach(ctx, clone); return err },
		write,
		cli("snapshot", "create", clone+"@saved"),
		func() error { saved = h.current(0, soakSectors); return nil },
		cli("clone", "flatten", clone),
		write,
		cli("clone", "flatten", clone, "--wait"),
		cli("snapshot", "delete", source, "--wait"),
		write,
		cli("snapshot", "create", clone+"@latest"),
		func() error { latest = h.current(0, soakSectors); d.close(); return nil },
		detach,
		cli("snapshot", "rollback", clone+"@saved"),
		holds(&saved),
		detach,
		cli("snapshot", "rollback", clone+"@latest"),
		holds(&latest),
		func() error { return s.deleteVolume(ctx, clone) },
	} {
		if err := step(); err != nil {
			return fmt.Errorf("%s of %s, step %d: %w", clone, source, i, err)
		}
	}
	return nil
}

// cli runs a localsnap command, which must exit with code 0.
func (s *soak) cli(ctx context.Context, args ...string) error {
	if out, err := s.command(ctx, args).CombinedOutput(); err != nil {
		return fmt.Errorf("localsnap %s: %w\n%s", strings.Join(args, " "), err, out)
	}
	return nil
}

// cliKilled runs a localsnap command and kills it at a random time, unless it has succeeded by then.
func (s *soak) cliKilled(ctx context.Context, rng *rand.Rand, args ...string) error {
	ctx, cancel := context.WithTimeout(ctx, time.Duration(1+rng.IntN(1000))*time.Millisecond)
	defer cancel()
	out, err := s.command(ctx, args).CombinedOutput()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.Sys().(syscall.WaitStatus).Signal() != syscall.SIGKILL {
		return fmt.Errorf("localsnap %s: %w\n%s", strings.Join(args, " "), err, out)
	}
	return nil
}

func (s *soak) command(ctx context.Context, args []string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, s.program, args...)
	cmd.Env = append(os.Environ(), "LOCALSNAP_USER="+user, "LOCALSNAP_SERVERS="+s.addresses(), "LOCALSNAP_GATEWAY="+socket(s.gateways[0]))
	return cmd
}

// attach opens an export. Like a kernel, the disk reconnects and resends its requests when the
// gateway restarts. It is disconnected when ctx ends, so no request waits longer than that.
func (s *soak) attach(ctx context.Context, export string) (*disk, error) {
	var size uint64
	dial := func() (conn net.Conn, replies io.Reader, err error) {
		var last error
		err = awaitJob(ctx, "the gateway to open "+export, func() (bool, error) {
			conn, replies, size, last = connect(socket(s.gateways[0]), export)
			return last == nil, nil
		})
		if err != nil {
			return nil, nil, errors.Join(err, last)
		}
		context.AfterFunc(ctx, func() { conn.Close() })
		return conn, replies, nil
	}
	conn, replies, err := dial()
	if err != nil {
		return nil, err
	}
	return newDisk(conn, replies, size, dial), nil
}

// read returns the content of a volume or snapshot.
func (s *soak) read(ctx context.Context, export string) (image, error) {
	d, err := s.attach(ctx, export)
	if err != nil {
		return nil, err
	}
	defer d.close()
	return readImage(d, 0, soakSectors)
}

// check reads an export and checks it against a history, as [history.check] does.
func (s *soak) check(ctx context.Context, export string, h *history, oldest uint32) (image, error) {
	img, err := s.read(ctx, export)
	if err == nil {
		err = h.check(img, oldest)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", export, err)
	}
	return img, nil
}

func (s *soak) snapshots(ctx context.Context, path string) ([]client.Snapshot, error) {
	reply, err := s.api.GetFileSnapshotInfo(ctx, client.SnapshotInfoRequest{User: user, File: path, Made: true, Page: client.Page{Limit: 1000}})
	return reply.Snapshots, err
}

// detached waits until the cluster knows that no client has the volume or its snapshots open.
func (s *soak) detached(ctx context.Context, path string) error {
	return awaitJob(ctx, path+" to be detached", func() (bool, error) {
		reply, err := s.api.ListAttachments(ctx, client.ListAttachmentsRequest{})
		return !slices.ContainsFunc(reply.Attachments, func(a client.Attachment) bool { return a.File == path }), err
	})
}

// deleteVolume deletes a volume with all its snapshots.
func (s *soak) deleteVolume(ctx context.Context, path string) error {
	if err := s.detached(ctx, path); err != nil {
		return err
	}
	all, err := s.snapshots(ctx, path)
	if err != nil {
		return err
	}
	for _, snap := range all {
		if err := s.cli(ctx, "snapshot", "delete", path+"@"+snap.Name, "--held"); err != nil {
			return err
		}
	}
	if err := awaitJob(ctx, "the snapshots of "+path+" to be purged", func() (bool, error) {
		all, err := s.snapshots(ctx, path)
		return len(all) == 0, err
	}); err != nil {
		return err
	}
	return s.cli(ctx, "volume", "delete", path, "--now")
}

// awaitJob calls done until it returns true or an error, or ctx ends.
func awaitJob(ctx context.Context, what string, done func() (bool, error)) error {
	if err := sleep.Until(ctx, 50*time.Millisecond, done); err != nil {
		return fmt.Errorf("waiting for %s: %w", what, err)
	}
	return nil
}
