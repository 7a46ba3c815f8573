package image

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/localsnap/localsnap/cmd/internal/nbdserve"
)

// Input is an image that has been checked and can be copied once.
type Input struct {
	// Size is the size of the disk in bytes. For a stream it is 0 until CopyTo has returned.
	Size int64

	file   *os.File
	stream io.Reader  // set if the file is not seekable
	qemu   *qemuImage // set if the format is not Raw
}

// Destination is a disk that reads as zeros and receives an image.
type Destination interface {
	nbdserve.Disk
	// WriteAt stores p at off. It is called concurrently.
	WriteAt(ctx context.Context, p []byte, off int64) error
	// Grow extends the disk to at least size bytes. No other call is in progress.
	Grow(ctx context.Context, size int64) error
}

// ErrExternal means that an image refers to a backing file or an external data file.
var ErrExternal = errors.New("refers to another file")

// headerSize is the number of bytes from which a format is recognized.
const headerSize = 512

// Open opens the image in a file, block device or pipe. The name "-" means standard input. If format
// is empty, it is detected from the content. Unless allowExternal is set, Open returns ErrExternal for
// an image that is not self-contained.
func Open(ctx context.Context, name string, format Format, allowExternal bool) (_ *Input, err error) {
	in := &Input{file: os.Stdin}
	if name == "-" {
		name = "standard input"
	} else if in.file, err = os.Open(name); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			in.Close()
		}
	}()
	info, err := in.file.Stat()
	if err != nil {
		return nil, err
	}
	header, err := readChunk(ctx, io.LimitReader(in.file, headerSize))
	if err != io.EOF {
		return nil, err
	}
	if len(header) == 0 {
		return nil, fmt.Errorf("%s is empty", name)
	}
	if format == "" {
		if format, err = detect(header); err != nil {
			return nil, fmt.Errorf("%s %w; to copy it unchanged, use --format raw", name, err)
		}
	}
	seekable := in.file != os.Stdin && (info.Mode().IsRegular() || info.Mode().Type() == fs.ModeDevice)
	switch {
	case format == Raw && seekable:
		in.Size, err = in.file.Seek(0, io.SeekEnd)
		return in, err
	case format == Raw:
		in.stream = io.MultiReader(bytes.NewReader(header), in.file)
		return in, nil
	case !seekable:
		return nil, fmt.Errorf("%s is a %s image, which cannot be read as a stream: give the path of a file", name, format)
	}
	if what := opensOtherFiles(format, header); what != "" && !allowExternal {
		return nil, fmt.Errorf("%s %w: %s", name, ErrExternal, what)
	}
	path, err := filepath.Abs(name)
	if err != nil {
		return nil, err
	}
	in.qemu = &qemuImage{path: path, format: format, external: allowExternal}
	if in.Size, err = in.qemu.inspect(ctx); err != nil {
		return nil, err
	}
	return in, nil
}

// Close closes the file, unless it is standard input.
func (in *Input) Close() {
	if in.file != os.Stdin {
		in.file.Close()
	}
}

// CopyTo copies the image to a disk of at least in.Size bytes.
func (in *Input) CopyTo(ctx context.Context, to Destination, p *Progress) (err error) {
	switch {
	case in.qemu != nil:
		return in.qemu.copyTo(ctx, to, p)
	case in.stream != nil:
		in.Size, err = copyStream(ctx, in.stream, to, p)
		return err
	}
	return copySparse(ctx, rawFile{in.file, in.Size}, to.WriteAt, p)
}

// signatures identify files by their first bytes. Those without a format would be useless as raw images.
var signatures = []struct {
	offset  int
	magic   string
	format  Format
	problem string
}{
	{0, "QFI\xfb", Qcow2, ""},
	{0, "KDMV", VMDK, ""},
	{0, "COWD", VMDK, ""},
	{0, "# Disk DescriptorFile", VMDK, ""},
	{0, "vhdxfile", VHDX, ""},
	{0, "conectix", "", "is a VHD image: convert it with qemu-img convert -O qcow2"},
	{0, "QED\x00", "", "is a QED image: convert it with qemu-img convert -O qcow2"},
	{64, "\x7f\x10\xda\xbe", "", "is a VDI image: convert it with qemu-img convert -O qcow2"},
	{0, "\x1f\x8b\x08", "", "is compressed: decompress it with gzip -d"},
	{0, "\xfd7zXZ\x00", "", "is compressed: decompress it with xz -d"},
	{0, "\x28\xb5\x2f\xfd", "", "is compressed: decompress it with zstd -d"},
	{4, "1AY&SY", "", "is compressed: decompress it with bzip2 -d"},
	{0, "PK\x03\x04", "", "is a zip archive: extract the image from it"},
	{257, "ustar", "", "is a tar or OVA archive: extract the image from it"},
}

func detect(header []byte) (Format, error) {
	for _, s := range signatures {
		if bytes.HasPrefix(header[min(s.offset, len(header)):], []byte(s.magic)) {
			if s.format == "" {
				return "", errors.New(s.problem)
			}
			return s.format, nil
		}
	}
	return Raw, nil
}

// opensOtherFiles describes the references that qemu-img follows even to inspect an image. It returns
// "" if there are none. Backing files are not among them.
func opensOtherFiles(format Format, start []byte) string {
	var header [headerSize]byte
	copy(header[:], start)
	switch magic := string(header[:4]); format {
	case Qcow2:
		const externalData = 1 << 2 // an incompatible feature of version 3
		if binary.BigEndian.Uint32(header[4:]) >= 3 && binary.BigEndian.Uint64(header[72:])&externalData != 0 {
			return "it has an external data file"
		}
	case VMDK:
		// A sparse extent with a capacity of 0 only wraps a descriptor.
		if magic != "COWD" && (magic != "KDMV" || binary.LittleEndian.Uint64(header[12:]) == 0) {
			return "it is a descriptor of extent files"
		}
	}
	return ""
}
