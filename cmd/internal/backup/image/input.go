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
	"slices"
	"sync"

	"github.com/localsnap/localsnap/cmd/internal/backup/nbdserve"
)

// Input is an image that can be copied once.
type Input struct {
	// Size is the size of the disk in bytes. For a stream or a packed file it is 0 until CopyTo has returned.
	Size int64

	name     string // for messages
	inner    string // the name of the image within the packed file, or name
	file     *os.File
	isDevice bool
	isPipe   bool // or standard input from a file, whose name is unknown
	packed   bool

	given  Format // by the caller; empty if it is detected
	format Format
	limit  int64  // of Size
	header []byte // the first probeSize bytes of the unpacked image

	allowTruncated bool // accept a raw image that is shorter than its partition table or file system

	stream io.Reader          // set if the file is packed or not seekable
	qemu   *qemuImage         // set if the file is not a stream, and its format is not Raw
	stop   context.CancelFunc // ends the unpackers

	mu    sync.Mutex // guards notes, because xz reads its input in another goroutine
	notes []string
}

func (in *Input) note(text string) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.notes = append(in.notes, text)
}

// Notes returns the facts about the image that the user should know. They are complete once CopyTo has returned.
func (in *Input) Notes() []string {
	in.mu.Lock()
	defer in.mu.Unlock()
	return slices.Clone(in.notes)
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

// Options say how to read an image.
type Options struct {
	// Format is detected from the content if it is empty. A packed file is unpacked, but with Raw only if its name says so too.
	Format Format
	// Limit is the size in bytes of the largest disk that an image may declare, or 0 for MaxSize. See ErrTooLarge.
	Limit int64
	// AllowExternal accepts an image that is not self-contained. See ErrExternal.
	AllowExternal bool
	// AllowTruncated accepts a raw image that is shorter than its partition table or file system.
	AllowTruncated bool
}

// Open opens the image in a file, block device or pipe. The name "-" means standard input.
//
// Open checks an image file. A stream is checked by CopyTo.
func Open(ctx context.Context, name string, o Options) (_ *Input, err error) {
	in := &Input{name: name, file: os.Stdin, given: o.Format, format: o.Format, limit: cmp.Or(o.Limit, MaxSize), allowTruncated: o.AllowTruncated}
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
	in.isDevice = info.Mode()&fs.ModeDevice != 0
	in.isPipe = !in.isDevice && (in.file == os.Stdin || !info.Mode().IsRegular())

	if err := in.unpack(ctx); err != nil {
		return nil, err
	}
	if err := checkSize(in.name, declaredSize(in.format, in.header), in.limit); err != nil {
		return nil, err
	}

	seekable := in.file != os.Stdin && (info.Mode().IsRegular() || info.Mode().Type() == fs.ModeDevice)
	if in.packed || !seekable {
		return in, in.openStream()
	}
	in.stream = nil
	if in.format != Raw {
		return in, in.inspect(ctx, name, o.AllowExternal)
	}
	return in, in.openRawFile()
}

// needsFooter reports whether the image should be a fixed VHD.
func (in *Input) needsFooter() bool { return in.given == VHD || FormatOf(in.inner) == VHD }

// openStream prepares an image that can be read only once.
func (in *Input) openStream() error {
	if in.format != Raw || in.given == Raw {
		return nil
	}
	in.stream = &withoutFooter{name: in.name, from: bufio.NewReaderSize(in.stream, footerBuffer), required: in.needsFooter()}
	return in.checkStart()
}

// openRawFile checks a raw image or a fixed VHD in a seekable file, and sets in.Size.
func (in *Input) openRawFile() (err error) {
	if in.Size, err = in.file.Seek(0, io.SeekEnd); err != nil {
		return err
	}
	if in.given == Raw {
		return in.checkEnd(false)
	}

	hasFooter, err := in.cutFooter()
	if !hasFooter {
		err = cmp.Or(in.checkStart(), err)
	}
	return cmp.Or(err, in.checkEnd(hasFooter))
}

// unpack removes the layers of compression and archives, and sets in.stream, in.inner, in.header and in.format.
// The format of a fixed VHD is Raw.
func (in *Input) unpack(ctx context.Context) (err error) {
	in.stream, in.inner = in.file, in.name
	for layer := range maxLayers + 1 {
		in.header, err = readChunk(ctx, io.LimitReader(in.stream, probeSize))
		if err != io.EOF {
			return err
		}
		if len(in.header) == 0 {
			return fmt.Errorf("%s is empty", in.name)
		}
		in.stream = io.MultiReader(bytes.NewReader(in.header), in.stream)
		isPacked := in.isPackedByName()
		if in.format == Raw && !isPacked {
			return nil
		}

		found, err := detect(in.inner, in.header)
		if err != nil && isPacked {
			return fmt.Errorf("%s %w; to copy it unchanged, send it through a pipe, and use --format raw", in.inner, err)
		}
		if err == nil && found.format != Raw && in.presumedRaw() {
			err = ambiguity(found)
		}
		if err != nil && in.format == "" {
			return in.refuse(err)
		}
		if found.unpack == nil {
			if in.format == "" || in.format == VHD && found.format == Raw {
				in.format = found.format
			}
			return nil
		}
		guard := &skipGuard{packed: in.stream}
		guard.credit.Store(maxSkipped)
		if layer > 0 { // the file's own size bounds the outermost layer
			in.stream = guard
		}
		content, name, err := found.unpack(ctx, in.inner, in.stream, in.note)
		if err != nil {
			return unpackError(in.name, err)
		}
		in.stream, in.inner, in.packed = &unpacked{name: in.name, content: io.TeeReader(content, guard)}, name, true
	}
	return fmt.Errorf("%s is packed more than %d times: unpack it", in.name, maxLayers)
}

// cutFooter excludes the footer of a fixed VHD from in.Size.
func (in *Input) cutFooter() (found bool, err error) {
	tail := make([]byte, min(in.Size, footerSize))
	if _, err := in.file.ReadAt(tail, in.Size-int64(len(tail))); err != nil {
		return false, err
	}
	n, err := footerLength(in.name, tail, in.Size, in.needsFooter())
	in.Size -= n
	return n > 0, err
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
	switch {
	case errors.Is(err, errVHDXLog) && in.stream != nil:
		return fmt.Errorf("%w: store it unpacked in a file, run qemu-img check -r all on that file, and import it", err)
	case errors.Is(err, errVHDXLog):
		return fmt.Errorf("%w: run qemu-img check -r all on it, which changes the file, and import it again", err)
	}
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
	if in.Size, err = CopyStream(ctx, in.stream, to, p); err != nil {
		return err
	}
	trimmed, isTrimmed := in.stream.(*withoutFooter)
	return in.checkEnd(isTrimmed && trimmed.found)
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
