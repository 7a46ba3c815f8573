package image

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os/exec"

	"github.com/localsnap/localsnap/cmd/internal/backup/nbdserve"
)

// qemuImage is an image file that qemu-img reads.
type qemuImage struct {
	title    string // for messages
	path     string // absolute, so that qemu-img takes it for neither an option nor a protocol
	driver   string // the name of its format in qemu-img
	external bool   // qemu-img may open the backing file

	dataSize *int64 // the result of allocated; nil until eachMapping has succeeded
}

// jsonName returns a file name in which qemu-img finds block device options.
func jsonName(options map[string]any) string {
	text, _ := json.Marshal(options) // cannot fail: the values are strings and maps
	return "json:" + string(text)
}

// name returns the image's name for qemu-img. It excludes a backing file that is not allowed, even if
// the file has changed since it was inspected.
func (q *qemuImage) name() string {
	if q.external && q.driver != VHD.driver() {
		return q.path
	}
	options := map[string]any{"file": map[string]any{"filename": q.path}, "backing": nil}
	if q.driver == VHD.driver() {
		options["force_size_calc"] = "current_size" // the disk's geometry may end before its data
	}
	return jsonName(options)
}

// mapping is a range of a disk in the output of qemu-img map.
type mapping struct {
	Start, Length int64
	Data, Zero    bool
	Offset        *int64 // in the file; nil if the data is compressed
}

// eachMapping calls visit for the output of qemu-img map, which can be too large to hold. It sets q.dataSize.
func (q *qemuImage) eachMapping(ctx context.Context, visit func(mapping) error) (err error) {
	r, w := io.Pipe()
	done := make(chan error, 1)
	go func() {
		defer w.Close()
		done <- qemuImg(ctx, w, "map", "--output=json", "-f", q.driver, q.name())
	}()

	var dataSize int64
	ranges := json.NewDecoder(r)
	for _, err = ranges.Token(); err == nil && ranges.More(); {
		var m mapping
		if err = ranges.Decode(&m); err == nil {
			err = visit(m)
		}
		if m.Data && !m.Zero {
			dataSize += m.Length
		}
	}

	io.Copy(io.Discard, r) // a pipe's reader cannot fail
	if err := cmp.Or(<-done, err); err != nil {
		return err
	}
	q.dataSize = &dataSize
	return nil
}

// allocated returns the size of the ranges that may hold data.
func (q *qemuImage) allocated(ctx context.Context) (int64, error) {
	if q.dataSize == nil {
		if err := q.eachMapping(ctx, func(mapping) error { return nil }); err != nil {
			return 0, err
		}
	}
	return *q.dataSize, nil
}

func (q *qemuImage) copyTo(ctx context.Context, to Destination, p *Progress) error {
	total, err := q.allocated(ctx)
	if err != nil {
		return err
	}
	p.total.Store(total)
	write := func(ctx context.Context, data []byte, off int64) error {
		defer p.done.Add(int64(len(data)))
		return writeSparse(ctx, to.WriteAt, data, off)
	}
	return withExport(nbdserve.Export{Disk: to, Write: write}, func(export string) error {
		return qemuImg(ctx, io.Discard, "convert", "-n", "--target-is-zero", "-W", "-f", q.driver, "-O", "raw", q.name(), export)
	})
}

// convert writes a disk to an image file in a format other than Raw. Path is absolute.
func convert(ctx context.Context, from nbdserve.Disk, path string, format Format, p *Progress) error {
	from, err := p.measure(ctx, from)
	if err != nil {
		return err
	}
	args := []string{"convert", "-f", "raw", "-O", format.driver()}
	if format == VHD {
		args = append(args, "-o", "force_size=on") // or the size is rounded to a disk geometry
	}
	return withExport(nbdserve.Export{Disk: counted{from, p}}, func(export string) error {
		return qemuImg(ctx, io.Discard, append(args, export, path)...)
	})
}

// counted adds the bytes that are read from a disk to a Progress.
type counted struct {
	nbdserve.Disk
	progress *Progress
}

func (c counted) ReadAt(ctx context.Context, p []byte, off int64) error {
	defer c.progress.done.Add(int64(len(p)))
	return c.Disk.ReadAt(ctx, p, off)
}

// withExport serves a disk while use runs, and passes its name for qemu-img. Going through this process
// gives qemu-img the TLS and the retries of the connection to the gateway.
func withExport(e nbdserve.Export, use func(export string) error) error {
	server, err := e.Start()
	if err != nil {
		return err
	}
	err = use(jsonName(map[string]any{"file": map[string]any{"driver": "nbd", "server": map[string]any{"type": "unix", "path": server.Socket}}}))
	if cause := server.Close(); cause != nil {
		return cause
	}
	return err
}

// findQemuImg returns the path of qemu-img.
func findQemuImg() (string, error) {
	path, err := exec.LookPath("qemu-img")
	if err != nil {
		return "", errors.New("qcow2, vmdk, vhd and vhdx images need qemu-img: install the package qemu-utils or qemu-img")
	}
	return path, nil
}

// maxMessage bounds the error output of qemu-img that is read. It prints a line per bad cluster, and its first line may
// have a path twice.
const maxMessage = 10 << 10

// errVHDXLog means that qemu-img would have to write to an image before it can read it.
var errVHDXLog = errors.New("it was not closed, and has a log that must be replayed")

// head is a writer that retains only the first maxMessage bytes.
type head []byte

func (h *head) Write(p []byte) (int, error) {
	*h = append(*h, p[:min(len(p), maxMessage-len(*h))]...)
	return len(p), nil
}

func qemuImg(ctx context.Context, stdout io.Writer, args ...string) error {
	path, err := findQemuImg()
	if err != nil {
		return err
	}
	var message head
	cmd := exec.CommandContext(ctx, path, args...)
	cmd.Stdout, cmd.Stderr = stdout, &message
	if err = cmd.Run(); err == nil || ctx.Err() != nil {
		return ctx.Err()
	}
	if bytes.Contains(message, []byte("contains a log that needs to be replayed")) {
		return errVHDXLog
	}
	first, _, _ := bytes.Cut(bytes.TrimPrefix(message, []byte("qemu-img: ")), []byte("\n"))
	return fmt.Errorf("qemu-img %s: %w: %.400s", args[0], err, first)
}
