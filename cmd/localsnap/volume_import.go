package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup/image"
	"github.com/localsnap/localsnap/cmd/internal/backup/nbdserve"
	"github.com/localsnap/localsnap/cmd/internal/backup/transfer"
	"github.com/localsnap/localsnap/internal/bytesize"
)

// imageTransfer holds the flags that import, export and move share.
type imageTransfer struct {
	Gateway  gatewayAddress `env:"LOCALSNAP_GATEWAY" placeholder:"PATH" help:"Gateway socket or HOST:PORT. Default: the socket of the installed gateway, or of localsnap dev (env ${env})."`
	Patience time.Duration  `default:"10m" help:"How long to retry an unreachable gateway or metadata server during the copy. The gateway's first response may take 10s. Default: ${default}."`
}

// filling holds the flag of the commands that copy data into a pool.
type filling struct {
	Fill bool `help:"Continue until the pool is full. Otherwise the copy stops at 90% of the fullest drive while other volumes are open for writing."`
}

// cluster returns the connection for the copy. It first looks up path within --timeout, so that a wrong
// address does not take all of --patience to fail.
func (f imageTransfer) cluster(ctx context.Context, a *access, path string) (*transfer.Cluster, error) {
	if _, err := a.volume(ctx, path); err != nil && !client.Refused(err, client.NotExist) {
		return nil, err
	}
	return a.transfers(f.Gateway, repository{Waiting: f.Patience})
}

// imageCluster is cluster for an import or export, which needs no gateway if it has a data token.
func (f imageTransfer) imageCluster(ctx context.Context, a *access, path string) (*transfer.Cluster, error) {
	cluster, err := f.cluster(ctx, a, path)
	if err != nil {
		return nil, err
	}

	remote, err := a.remoteAccess(ctx, f.Gateway)
	if remote != nil {
		cluster.Remote, cluster.Gateway.Address = true, f.Gateway.configured()
	}
	return cluster, err
}

type volumeImport struct {
	imageTransfer `embed:""`
	filling       `embed:""`

	File string `arg:"" help:"Image file or block device, or - for standard input. It may be compressed, or an OVA or tar archive of one disk."`
	Path string `arg:"" help:"Path of the new volume. The parent directory must exist."`

	Format         image.Format   `placeholder:"FORMAT" help:"Format of the image: raw, qcow2, vmdk, vhd or vhdx. With raw, a file is unpacked only if its name and its first bytes both say that it is packed, and a pipe is copied unchanged. Default: detected from the content."`
	AllowExternal  bool           `help:"Follow the image's references to backing files and external data files. Use this only for an image that you trust."`
	AllowTruncated bool           `help:"Accept a raw image that is shorter than its partition table or file system says."`
	Pool           string         `aliases:"poolset" placeholder:"NAME" help:"Pool that stores the data. Default: the default pool."`
	Exact          bool           `help:"Round the size up only to a multiple of 4 KiB, and to at least 64 KiB."`
	Size           bytesize.Bytes `placeholder:"SIZE" help:"Size of the volume, which must hold the image. Implies --exact, and makes that faster for a pipe or a compressed image."`
}

func (*volumeImport) Help() string {
	return `The volume has the size of the image, rounded up to whole GiB, and zeros take no space. It cannot be opened until it is complete. Formats other than raw need
qemu-img. If such an image is compressed or comes from a pipe, it is first stored in $TMPDIR, or /var/tmp. A file that is incomplete, or does not
look like a disk, is refused. For example:

  localsnap volume import debian.qcow2.xz /golden
  localsnap volume import appliance.ova /appliance
  ssh old cat /dev/sdb | localsnap volume import - /disk`
}

func (c *volumeImport) Run(ctx context.Context, a *access) error {
	cluster, err := c.imageCluster(ctx, a, c.Path)
	if err != nil {
		return err
	}
	cluster.Fill = c.Fill

	limit := int64(image.MaxSize)
	if c.Size != 0 {
		limit = min(limit, int64(c.Size.Volume(true)))
	}
	in, err := image.Open(ctx, c.File, image.Options{Format: c.Format, Limit: limit, AllowExternal: c.AllowExternal, AllowTruncated: c.AllowTruncated})
	if errors.Is(err, image.ErrTooLarge) && c.Size != 0 {
		return errImageTooLarge
	}
	if errors.Is(err, image.ErrExternal) {
		err = fmt.Errorf("%w; if you trust the image, use --allow-external to import that data too", err)
	}
	if err != nil {
		return err
	}
	defer in.Close()

	options := transfer.ImportOptions{Volume: c.Path, Size: in.Size, Exact: c.Exact, Pool: c.Pool, Source: streamName(c.File, "standard input"), Data: in}
	if c.Size != 0 {
		options.Size, options.Exact = int64(c.Size), true
		if in.Size > int64(c.Size.Volume(true)) {
			return errImageTooLarge
		}
	}

	var p image.Progress
	var size bytesize.Bytes
	err = showProgress(a.err, "import of "+options.Source, p.Get, func() error {
		return cluster.Import(ctx, options, func(to *transfer.Disk) error {
			defer func() { size = bytesize.Bytes(to.Size()) }()
			if c.Size != 0 {
				return in.CopyTo(ctx, fixedDisk{to}, &p)
			}
			return in.CopyTo(ctx, to, &p)
		})
	})
	if err != nil {
		return unmade(advise(commandError{a.command, err}, c.Path), c.Path)
	}

	for _, note := range in.Notes() {
		fmt.Fprintln(a.err, "note:", plain(note))
	}
	if c.Size == 0 && in.Size != 0 && in.Size != int64(size) {
		fmt.Fprintf(a.err, "note: the image has %s, which is rounded up to %v\n", bytesize.About(uint64(in.Size)), size)
	}
	a.warnAboutSpace(ctx, c.Path, 0)
	return a.sayVolume(ctx, c.Path, "imported %s to %s, %v", options.Source, c.Path, size)
}

var errImageTooLarge = errors.New("the image is larger than --size: raise that, or omit it")

// fixedDisk is the destination of an import with --size.
type fixedDisk struct{ *transfer.Disk }

func (fixedDisk) Grow(context.Context, int64) error { return errImageTooLarge }

// streamName returns the name of a file for messages. The file "-" is the given standard stream.
func streamName(file, stream string) string {
	if file == "-" {
		return stream
	}
	return file
}

type volumeExport struct {
	imageTransfer `embed:""`
	diskState     `embed:""`

	Volume source `arg:"" help:"The volume, or VOLUME@SNAPSHOT."`
	File   string `arg:"" help:"Image file to create, or - for a raw image on standard output."`

	Format image.Format `placeholder:"FORMAT" help:"Format of the image: raw, qcow2, vmdk, vhd or vhdx. Default: the file's extension, or else raw."`
}

func (*volumeExport) Help() string {
	return `A volume is exported from a temporary snapshot, so it can stay in use. The file is sparse, and appears only when it is complete. Formats other than raw need
qemu-img. For example:

  localsnap volume export /db@monday db.qcow2
  localsnap volume export /db - | zstd >db.raw.zst`
}

func (c *volumeExport) Run(ctx context.Context, a *access) error {
	to, err := createImage(c.File, cmp.Or(c.Format, image.FormatOf(c.File)), a)
	if err != nil {
		return err
	}
	defer to.close()
	cluster, err := c.imageCluster(ctx, a, c.Volume.file)
	if err != nil {
		return err
	}
	cluster.Frozen = c.local(a).Frozen
	var p image.Progress
	result := struct {
		Source, File string
		Format       image.Format
		Size         int64
	}{Source: c.Volume.String(), File: c.File, Format: to.format}
	err = showProgress(a.err, "export of "+result.Source, p.Get, func() error {
		return cluster.Export(ctx, c.Volume.file, c.Volume.name, func(from *transfer.Disk) error {
			result.Size = from.Size()
			return to.write(ctx, from, &p)
		})
	})
	if err != nil {
		return advise(commandError{a.command, err}, c.Volume.file)
	}
	return to.say(result, "exported %s to %s", result.Source, streamName(c.File, "standard output"))
}

// imageOutput is an image file that a command creates, or its standard output.
type imageOutput struct {
	printer // for the result; prints on standard error if the image goes to standard output
	format  image.Format
	file    *image.Output // nil for standard output
	stream  io.Writer
}

// createImage starts an image in a file or, for "-", on standard output. The caller must call close.
func createImage(name string, format image.Format, a *access) (o *imageOutput, err error) {
	o = &imageOutput{printer: printer{JSON: a.JSON, out: a.out, err: a.err}, format: format}
	switch misnamed := image.CheckOutputName(name); {
	case misnamed != nil:
		err = usage("localsnap "+a.command, misnamed.Error())
	case name != "-":
		o.file, err = image.Create(name, format)
	case format != image.Raw:
		err = usage("localsnap "+a.command, fmt.Sprintf("a %s image cannot be written to standard output: give the path of a file", format))
	case isTerminal(a.out):
		err = usage("localsnap "+a.command, "standard output is a terminal: redirect it, or give the path of a file")
	default:
		o.stream, o.out = a.out, a.err
	}
	return o, err
}

// write writes and completes the image.
func (o *imageOutput) write(ctx context.Context, from nbdserve.Disk, p *image.Progress) error {
	if o.file == nil {
		defer survivePipe()()
		return image.Stream(ctx, from, o.stream, p)
	}
	if err := o.file.CopyFrom(ctx, from, p); err != nil {
		return err
	}
	return o.file.Commit()
}

func (o *imageOutput) close() {
	if o.file != nil {
		o.file.Close()
	}
}

// survivePipe makes a write to a closed standard output fail instead of killing the process, so that the
// command can clean up. It returns a function that undoes this.
func survivePipe() (undo func()) {
	ignored := make(chan os.Signal, 1)
	signal.Notify(ignored, syscall.SIGPIPE)
	return func() { signal.Stop(ignored) }
}
