package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"github.com/alecthomas/kong"
	"github.com/google/uuid"

	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/cmd/internal/backup/diskmount"
	"github.com/localsnap/localsnap/cmd/internal/backup/image"
	"github.com/localsnap/localsnap/cmd/internal/backup/nbdserve"
	"github.com/localsnap/localsnap/internal/local"
)

// This file has the commands that read a backup without a cluster.

// withBackup finds a backup, and pins it while use runs.
func withBackup(ctx context.Context, r *backup.Repository, name string, use func(backup.Backup) error) error {
	found, err := r.Find(ctx, name)
	if _, unreadable := errors.AsType[*backup.ManifestError](err); unreadable {
		err = fmt.Errorf("%w; to use an older backup, name it as VOLUME@TIME: localsnap backup list %s", err, argument(r.String()))
	}
	if err != nil {
		return err
	}
	b := found[len(found)-1]
	pin, err := r.Pin(ctx, b, uuid.NewString())
	if err != nil {
		return err
	}
	defer pin.Release(ctx)
	return use(b)
}

// oneBackup holds the arguments of serve and mount.
type oneBackup struct {
	existing
	Backup string `arg:"" atName:"" help:"VOLUME@TIME as printed by localsnap backup list, or VOLUME@latest."`
}

// read calls use with a reader of the backup, which is pinned meanwhile.
func (o *oneBackup) read(ctx context.Context, k *kong.Context, use func(backup.Backup, *backup.Reader) error) error {
	r, err := o.backups(ctx, k)
	if err != nil {
		return err
	}
	return withBackup(ctx, r, o.Backup, func(b backup.Backup) error {
		return use(b, r.NewReader(b, &backup.Work{Limit: uint64(o.Limit)}))
	})
}

type backupServe struct {
	oneBackup
	NbdSocket string  `xor:"address" placeholder:"PATH" help:"Unix socket to listen on. Only you can connect to it. Default: backup.sock in the current directory."`
	NbdPort   *uint16 `xor:"address" placeholder:"PORT" help:"Listen on this TCP port of 127.0.0.1 instead, or on a free one for 0. Every user of this machine can then read the backup."`
}

func (*backupServe) Help() string {
	return `Data is downloaded when a client reads it. The backup is pinned until you stop the command with Ctrl-C. No cluster is needed. For example:

  localsnap backup serve /mnt/backup /db@latest --nbd-socket db.sock
  nbdinfo --map 'nbd+unix:///?socket=db.sock'`
}

func (c *backupServe) Run(ctx context.Context, k *kong.Context) error {
	return c.read(ctx, k, func(b backup.Backup, disk *backup.Reader) error {
		l, uri, err := c.listen()
		if err != nil {
			return err
		}
		defer l.Close()
		if err := c.say(struct{ Backup, URI string }{b.String(), uri}, "serving %v read-only at %s", b, uri); err != nil {
			return err
		}
		return nbdserve.Export{Disk: disk, Log: c.log()}.Serve(ctx, l)
	})
}

// listen returns the listener and its NBD URI.
func (c *backupServe) listen() (net.Listener, string, error) {
	if c.NbdPort != nil {
		l, err := net.Listen("tcp", net.JoinHostPort("127.0.0.1", strconv.Itoa(int(*c.NbdPort))))
		if err != nil {
			return nil, "", err
		}
		return l, "nbd://" + l.Addr().String(), nil
	}
	path, err := filepath.Abs(cmp.Or(c.NbdSocket, "backup.sock"))
	if err != nil {
		return nil, "", err
	}
	l, err := local.ListenAt(path)
	return l, "nbd+unix:///?socket=" + strings.NewReplacer("%2F", "/", "+", "%20").Replace(url.QueryEscape(path)), err
}

type backupMount struct {
	oneBackup
	Dir       string `arg:"" name:"directory" help:"The mount point. It is created if necessary."`
	Partition uint8  `placeholder:"N" help:"Partition to mount, if several have a file system."`
}

func (*backupMount) Help() string {
	return `Only the data that you read is downloaded. The file system's journal is replayed into a temporary overlay, so the backup is not changed. The command runs, and
pins the backup, until you press Ctrl-C or unmount the directory. It needs root and nbdfuse, but no cluster. For example:

  localsnap backup mount /mnt/backup /db@latest /mnt/db`
}

func (c *backupMount) Run(ctx context.Context, k *kong.Context) error {
	if err := diskmount.Check(); err != nil {
		return err
	}
	defer survivePipe()()
	ctx, stop := signal.NotifyContext(ctx, syscall.SIGHUP) // closing the terminal unmounts
	defer stop()
	return c.read(ctx, k, func(b backup.Backup, disk *backup.Reader) error {
		err := diskmount.Run(ctx, disk, diskmount.Options{Dir: c.Dir, Partition: int(c.Partition), Log: c.log(), Mounted: func() error {
			return c.say(struct{ Backup, Directory string }{b.String(), c.Dir}, "mounted %v read-only at %s; to finish, press Ctrl-C or unmount it", b, c.Dir)
		}})
		if errors.Is(err, diskmount.ErrNoFileSystem) {
			err = fmt.Errorf("%w; for LVM, LUKS or raw data, use localsnap backup serve", err)
		}
		if err != nil {
			return fmt.Errorf("mount of %v: %w", b, err)
		}
		return nil
	})
}

// needsNoCluster implements offline.
func (c *backupRestore) needsNoCluster() bool { return c.ToFile != "" }

// toFile implements restore --to-file.
func (c *backupRestore) toFile(ctx context.Context, a *access) error {
	format := image.FormatOf(c.ToFile)
	rawFile := format == image.Raw && c.ToFile != "-"
	if c.Partial && !rawFile {
		return usage("localsnap backup restore", "--partial can write only a raw file")
	}
	to, err := createImage(c.ToFile, format, a)
	if err != nil {
		return err
	}
	defer to.close()
	r, err := c.open(ctx, c.Place, nil, to.log())
	if err != nil {
		return err
	}
	defer r.Close()

	return withBackup(ctx, r, c.Backup, func(b backup.Backup) (err error) {
		if rawFile {
			err = c.toRawFile(ctx, a, r, b, to.file)
		} else {
			var p image.Progress
			from := r.NewReader(b, &backup.Work{Limit: uint64(c.Limit)})
			err = showProgress(a.err, "restore of "+b.String(), p.Get, func() error { return to.write(ctx, from, &p) })
		}
		if err != nil {
			return err
		}
		return to.say(struct{ Backup, File string }{b.String(), c.ToFile}, "restored %v to %s", b, streamName(c.ToFile, "standard output"))
	})
}

// toRawFile writes the pieces in any order, so it downloads each only once and can skip damaged ones.
func (c *backupRestore) toRawFile(ctx context.Context, a *access, r *backup.Repository, b backup.Backup, to *image.Output) error {
	if err := to.Resize(int64(b.Size)); err != nil {
		return err
	}
	err := c.work(ctx, a.err, "restore of "+b.String(), func(w *backup.Work) error { return r.Restore(ctx, b, to, w) })
	damage, damaged := errors.AsType[*backup.DamageError](err)
	switch {
	case err == nil:
		return to.Commit()
	case !damaged:
		return err
	case !c.Partial:
		err = fmt.Errorf("%w. Repeat it with --partial to write %s without the listed ranges", err, c.ToFile)
	default:
		if err := to.Commit(); err != nil {
			return err
		}
		err = fmt.Errorf("%s was restored partially, and the listed ranges read as zeros: %w", c.ToFile, damage)
	}
	return errors.Join(c.showMissing(a, damage), err)
}
