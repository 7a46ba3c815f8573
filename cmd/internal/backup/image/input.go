package image

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/localsnap/localsnap/cmd/internal/backup/nbdserve"
)

// Input is an image that can be copied once.
type Input struct {
	// Size is the size of the disk in bytes. For a stream or a packed file it is 0 until CopyTo has returned.
	Size int64

	name   string // for messages
	file   *os.File
	format Format
	limit  int64              // of Size
	header []byte             // of the unpacked image
	stream io.Reader          // set if the file is packed or not seekable
	qemu   *qemuImage         // set if the file is not a stream, and its format is not Raw
	stop   context.CancelFunc // ends the unpackers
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

// useRaw ends the errors for which the detection of the format may be to blame.
const useRaw = "; to copy it unchanged, use --format raw"

// Open opens the image in a file, block device or pipe. The name "-" means standard input. If format
// is empty, it is detected from the content. Unless it is Raw, a packed file is unpacked. Unless
// allowExternal is set, Open returns ErrExternal for an image that is not self-contained. It returns ErrTooLarge
// for one that declares a disk of more than limit bytes.
//
// Open checks an image file. A stream is checked by CopyTo.
func Open(ctx context.Context, name string, format Format, allowExternal bool, limit int64) (_ *Input, err error) {
	in := &Input{name: name, file: os.Stdin, format: format, limit: limit}
	if name == "-" {
		in.name = "standard input"
	} else if in.file, err = os.Open(name); err != nil {
		return nil, err
	}
	ctx, in.stop = context.WithCancel(ctx)
	defer func() {
		if err != nil {
			in.Close()
		}
	}()
	info, err := in.file.Stat()
	if err != nil {
		return nil, err
	}
	inner, packed, err := in.unpack(ctx)
	if err != nil {
		return nil, err
	}
	if err := checkSize(in.name, declaredSize(in.format, in.header), limit); err != nil {
		return nil, err
	}
	mayHaveFooter := format != Raw && in.format == Raw
	needsFooter := format == VHD || FormatOf(inner) == VHD
	if seekable := in.file != os.Stdin && (info.Mode().IsRegular() || info.Mode().Type() == fs.ModeDevice); packed || !seekable {
		if mayHaveFooter {
			in.stream = &withoutFooter{name: in.name, from: bufio.NewReaderSize(in.stream, chunkSize), required: needsFooter}
		}
		return in, nil
	}
	in.stream = nil
	if in.format != Raw {
		return in, in.inspect(ctx, name, allowExternal)
	}
	if in.Size, err = in.file.Seek(0, io.SeekEnd); err != nil || !mayHaveFooter {
		return in, err
	}
	return in, in.cutFooter(needsFooter)
}

// unpack removes the layers of compression and archives, and sets in.stream, in.header and in.format.
// It returns the name of the image within them. The format of a fixed VHD is Raw.
func (in *Input) unpack(ctx context.Context) (inner string, packed bool, err error) {
	in.stream, inner = in.file, in.name
	for layer := range maxLayers + 1 {
		in.header, err = readChunk(ctx, io.LimitReader(in.stream, headerSize))
		if err != io.EOF {
			return "", false, err
		}
		if len(in.header) == 0 {
			return "", false, fmt.Errorf("%s is empty", in.name)
		}
		in.stream = io.MultiReader(bytes.NewReader(in.header), in.stream)
		if in.format == Raw {
			return inner, false, nil
		}
		found, err := detect(inner, in.header)
		if err != nil && in.format == "" {
			if layer > 0 {
				return "", false, fmt.Errorf("the content of %s %w", in.name, err)
			}
			return "", false, fmt.Errorf("%s %w%s", in.name, err, useRaw)
		}
		if found.unpack == nil {
			if in.format == "" || in.format == VHD && found.format == Raw {
				in.format = found.format
			}
			return inner, layer > 0, nil
		}
		guard := &skipGuard{packed: in.stream}
		guard.credit.Store(maxSkipped)
		if layer > 0 { // the file's own size bounds the outermost layer
			in.stream = guard
		}
		content, name, err := found.unpack(ctx, inner, in.stream)
		if err != nil {
			return "", false, unpackError(in.name, err)
		}
		in.stream, inner = &unpacked{name: in.name, content: io.TeeReader(content, guard)}, name
	}
	return "", false, fmt.Errorf("%s is packed more than %d times: unpack it", in.name, maxLayers)
}

// cutFooter excludes the footer of a fixed VHD from in.Size.
func (in *Input) cutFooter(required bool) error {
	tail := make([]byte, min(in.Size, footerSize))
	if _, err := in.file.ReadAt(tail, in.Size-int64(len(tail))); err != nil {
		return err
	}
	n, err := footerLength(in.name, tail, in.Size, required)
	in.Size -= n
	return err
}

// inspect checks the image in a file whose format is not Raw, and sets in.qemu and in.Size.
func (in *Input) inspect(ctx context.Context, file string, allowExternal bool) error {
	if what := opensOtherFiles(in.format, in.header); what != "" && !allowExternal {
		return fmt.Errorf("%s %w: %s", in.name, ErrExternal, what)
	}
	path, err := filepath.Abs(file)
	if err != nil {
		return err
	}
	in.qemu = &qemuImage{title: in.name, path: path, driver: in.format.driver(), external: allowExternal}
	in.Size, err = in.qemu.inspect(ctx, in.limit)
	return err
}

// Close closes the file, unless it is standard input.
func (in *Input) Close() {
	in.stop()
	if in.file != os.Stdin {
		in.file.Close()
	}
}

// CopyTo copies the image to a disk of at least in.Size bytes, which it grows if that was not known.
func (in *Input) CopyTo(ctx context.Context, to Destination, p *Progress) (err error) {
	switch {
	case in.qemu != nil:
		return in.qemu.copyTo(ctx, to, p)
	case in.stream == nil:
		return copySparse(ctx, rawFile{in.file, in.Size}, to.WriteAt, p)
	case in.format != Raw:
		return in.copySpooled(ctx, to, p)
	}
	in.Size, err = CopyStream(ctx, in.stream, to, p)
	return err
}

// copySpooled copies a stream whose format is not Raw, by way of a temporary file.
func (in *Input) copySpooled(ctx context.Context, to Destination, p *Progress) error {
	if _, err := findQemuImg(); err != nil {
		return err
	}
	disk := cmp.Or(int64(declaredSize(in.format, in.header)), in.limit)
	file, err := newSpool(maxFileSize(disk))
	if err != nil {
		return err
	}
	defer file.file.Close()
	if _, err := CopyStream(ctx, in.stream, file, p); err != nil {
		return err
	}
	err = in.inspect(ctx, file.path(), false)
	if errors.Is(err, ErrExternal) {
		return fmt.Errorf("%w; store it unpacked beside that file, and use --allow-external", err)
	}
	if err != nil {
		return err
	}
	if in.Size > to.Size() {
		if err := to.Grow(ctx, in.Size); err != nil {
			return err
		}
	}
	p.done.Store(0)
	return in.qemu.copyTo(ctx, to, p)
}
