package image

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/localsnap/localsnap/integration/testkit/testneed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// volume is a Destination in a sparse file. It rejects writes past its size.
type volume struct {
	rawFile
	written atomic.Int64
	failure error // of all reads and writes
}

func newVolume(t *testing.T, size int64) *volume {
	t.Helper()
	f, err := os.Create(filepath.Join(t.TempDir(), "volume"))
	check(t, err)
	t.Cleanup(func() { f.Close() })
	v := &volume{rawFile: rawFile{file: f}}
	check(t, v.Grow(t.Context(), size))
	return v
}

func (v *volume) Grow(_ context.Context, size int64) error {
	v.size = size
	return v.file.Truncate(size)
}

func (v *volume) ReadAt(ctx context.Context, p []byte, off int64) error {
	return errors.Join(v.failure, v.rawFile.ReadAt(ctx, p, off))
}

func (v *volume) WriteAt(_ context.Context, p []byte, off int64) error {
	if off+int64(len(p)) > v.size {
		return errors.New("write past the end")
	}
	v.written.Add(int64(len(p)))
	_, err := v.file.WriteAt(p, off)
	return errors.Join(v.failure, err)
}

func (v *volume) wantContent(t *testing.T, want []byte) {
	t.Helper()
	got, err := os.ReadFile(v.file.Name())
	if err != nil || len(got) < len(want) || !bytes.Equal(got[:len(want)], want) {
		t.Errorf("the volume differs from the image (error: %v)", err)
	}
	if n := v.written.Load(); n > sampleData {
		t.Errorf("%d bytes were written for %d of data", n, sampleData)
	}
}

// sampleData is the size of the blocks of a sample that are not zeros.
const sampleData = 5 * blockSize

// sample returns a disk with data at its start, across a chunk boundary and at its end. It also has
// allocated zeros and holes.
func sample(t *testing.T, size int) (*volume, []byte) {
	t.Helper()
	v, content, random := newVolume(t, int64(size)), make([]byte, size), rand.NewChaCha8([32]byte{1})
	check(t, v.WriteAt(t.Context(), content[:1<<20], 0))
	for _, off := range []int{100, chunkSize - 50, size - 100} {
		random.Read(content[off:][:100])
		check(t, v.WriteAt(t.Context(), content[off:][:100], int64(off)))
	}
	return v, content
}

func export(t *testing.T, v *volume, name string, format Format) error {
	t.Helper()
	o, err := Create(name, format)
	check(t, err)
	defer o.Close()
	if err := o.CopyFrom(t.Context(), v, new(Progress)); err != nil {
		return err
	}
	return o.Commit()
}

func TestRoundTrip(t *testing.T) {
	t.Parallel()
	for _, format := range []Format{Raw, Qcow2, VMDK, VHD, VHDX} {
		if tier.Short() && format != Qcow2 { // it has the most goroutines
			continue
		}
		t.Run(string(format), func(t *testing.T) {
			t.Parallel()
			size := 9<<20 + 777
			if format != Raw {
				testneed.Programs(t, "qemu-img")
				size -= 777
			}
			from, want := sample(t, size)
			name := filepath.Join(t.TempDir(), `-a: "b",c.`+string(format)) // special to qemu-img
			check(t, export(t, from, name, FormatOf(name)))
			in, err := Open(t.Context(), name, Options{})
			check(t, err)
			defer in.Close()
			if (in.qemu == nil) != (format == Raw) || in.Size != int64(size) {
				t.Fatalf("opened as %+v", in)
			}
			to, p := newVolume(t, 10<<20), new(Progress)
			check(t, in.CopyTo(t.Context(), to, p))
			to.wantContent(t, want)
			if total, done := p.Get(); total == 0 || done == 0 {
				t.Errorf("progress is %d of %d", done, total)
			}

			// The disk's own error is reported, and no file is left.
			from.failure, to.failure = errors.New("bad source"), errors.New("volume is full")
			if err := in.CopyTo(t.Context(), to, p); !errors.Is(err, to.failure) {
				t.Errorf("import: %v", err)
			}
			dir := t.TempDir()
			err = export(t, from, filepath.Join(dir, "image"), format)
			if left, _ := os.ReadDir(dir); !errors.Is(err, from.failure) || len(left) > 0 {
				t.Errorf("export: %v; it left %v", err, left)
			}
		})
	}
}

func TestStreams(t *testing.T) {
	t.Parallel()
	from, want := sample(t, 9<<20+777)
	var stream bytes.Buffer
	check(t, Stream(t.Context(), from, &stream, new(Progress)))
	to := newVolume(t, 1<<20)
	if size, err := CopyStream(t.Context(), &stream, to, new(Progress)); err != nil || size != from.size {
		t.Fatalf("CopyStream = %d, %v; want %d", size, err, from.size)
	}
	to.wantContent(t, want)

	r, w := io.Pipe()
	broken := errors.New("broken")
	w.CloseWithError(broken)
	if _, err := CopyStream(t.Context(), io.MultiReader(bytes.NewReader(want), r), to, new(Progress)); !errors.Is(err, broken) {
		t.Errorf("import from a failing reader: %v", err)
	}
	if err := Stream(t.Context(), from, w, new(Progress)); !errors.Is(err, io.ErrClosedPipe) {
		t.Errorf("export to a failing writer: %v", err)
	}
	from.failure = broken
	if err := Stream(t.Context(), from, io.Discard, new(Progress)); !errors.Is(err, broken) {
		t.Errorf("export of a failing disk: %v", err)
	}
}

func TestExternalReferences(t *testing.T) {
	t.Parallel()
	if tier.Short() {
		t.Skip("only runs qemu-img")
	}
	testneed.Programs(t, "qemu-img")
	for name, create := range map[string]string{
		"qcow2 backing file": "-f qcow2 -b base.vmdk -F vmdk image",
		"qcow2 data file":    "-f qcow2 -o data_file=DIR/data image 1M",
		"vmdk parent":        "-f vmdk -b base.vmdk -F vmdk image",
		"vmdk extent":        "-f vmdk -o subformat=monolithicFlat image 1M",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dir := t.TempDir()
			for _, args := range []string{"-f vmdk base.vmdk 1M", strings.ReplaceAll(create, "DIR", dir)} {
				cmd := exec.Command("qemu-img", append([]string{"create"}, strings.Fields(args)...)...)
				cmd.Dir = dir
				check(t, cmd.Run())
			}
			if _, err := Open(t.Context(), filepath.Join(dir, "image"), Options{}); !errors.Is(err, ErrExternal) {
				t.Errorf("got %v, want ErrExternal", err)
			}
			in, err := Open(t.Context(), filepath.Join(dir, "image"), Options{AllowExternal: true})
			check(t, err)
			in.Close()
		})
	}
}

func TestBadInput(t *testing.T) {
	t.Parallel()
	if tier.Short() {
		t.Skip("only runs qemu-img")
	}
	testneed.Programs(t, "qemu-img")
	from, _ := sample(t, 9<<20)
	name := filepath.Join(t.TempDir(), "image")
	check(t, export(t, from, name, Qcow2))
	qcow2, err := os.ReadFile(name)
	check(t, err)
	for want, content := range map[string]string{
		"is empty": "", "lz4 -d": "\x04\x22\x4d\x18...", "qemu-img info": "QFI\xfb", "is incomplete or corrupt": string(qcow2[:len(qcow2)-128<<10]),
	} {
		check(t, os.WriteFile(name, []byte(content), 0o600))
		if _, err := Open(t.Context(), name, Options{}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
		if in, err := Open(t.Context(), name, Options{Format: Raw}); err == nil {
			in.Close()
		} else if content != "" {
			t.Errorf("as a raw image: %v", err)
		}
	}
}

func TestOutputReplacesNothing(t *testing.T) {
	t.Parallel()
	name := filepath.Join(t.TempDir(), "image")
	killed, err := Create(name, Raw)
	check(t, err)
	check(t, killed.WriteAt(t.Context(), []byte("stale"), 0))
	if _, err := Create(name, Raw); err == nil {
		t.Fatal("two writers share a file")
	}
	check(t, errors.Join(killed.file.Close(), killed.dir.Close()))

	o, err := Create(name, Raw)
	check(t, err)
	defer o.Close()
	if info, err := o.file.Stat(); err != nil || info.Size() > 0 {
		t.Errorf("the data of a killed writer remains: %v", err)
	}
	check(t, os.WriteFile(name, []byte("theirs"), 0o600))
	err = o.Commit()
	if content, _ := os.ReadFile(name); err == nil || string(content) != "theirs" {
		t.Errorf("Commit returned %v, and the file holds %q", err, content)
	}
}

// A file of zeros looks large until it is read. Counting leaves the image ready for the copy.
func TestDataSize(t *testing.T) {
	testneed.Programs(t, "qemu-img")
	ctx, raw := t.Context(), filepath.Join(t.TempDir(), "disk.raw")
	content := make([]byte, 4<<20)
	content[5000] = 1
	check(t, os.WriteFile(raw, content, 0o600))
	qcow2 := raw + ".qcow2"
	check(t, exec.Command("qemu-img", "convert", "-O", "qcow2", raw, qcow2).Run())
	for _, name := range []string{raw, qcow2} {
		in, err := Open(ctx, name, Options{})
		check(t, err)
		defer in.Close()
		estimate, err := in.DataSize(ctx, false)
		check(t, err)
		exact, err := in.DataSize(ctx, true)
		check(t, err)
		to := newVolume(t, in.Size)
		check(t, in.CopyTo(ctx, to, new(Progress)))
		to.wantContent(t, content)
		if written := uint64(to.written.Load()); exact != written || estimate < written {
			t.Errorf("%s: the estimate is %d bytes and the count %d, but the copy wrote %d", name, estimate, exact, written)
		}
	}
}

// An import maps each file for its check. Only an image with a backing file needs one more map, for the size of its data.
func TestImageIsMappedOnce(t *testing.T) {
	w := newWorkshop(t)
	w.run(t, `qemu-img create -f qcow2 base.qcow2 4M && qemu-io -c 'write 0 64k' base.qcow2 &&
		qemu-img create -f qcow2 -F qcow2 -b base.qcow2 top.qcow2 && qemu-io -c 'write 1M 64k' top.qcow2 &&
		printf '#!/bin/sh\necho $1 >>"$0.log"\nexec %s "$@"\n' "$(command -v qemu-img)" >qemu-img && chmod +x qemu-img`)
	t.Setenv("PATH", w.dir+":"+os.Getenv("PATH"))
	log := filepath.Join(w.dir, "qemu-img.log")

	for name, want := range map[string]struct{ maps, bytes int }{"base.qcow2": {1, 64 << 10}, "top.qcow2": {3, 128 << 10}} {
		check(t, os.WriteFile(log, nil, 0o600))
		in, err := Open(t.Context(), filepath.Join(w.dir, name), Options{AllowExternal: true})
		check(t, err)
		defer in.Close()
		size, err := in.DataSize(t.Context(), false)
		check(t, err)
		check(t, in.CopyTo(t.Context(), newVolume(t, in.Size), new(Progress)))

		commands, err := os.ReadFile(log)
		check(t, err)
		if maps := bytes.Count(commands, []byte("map\n")); maps != want.maps || int(size) != want.bytes {
			t.Errorf("%s: %d maps have found %d bytes, want %+v", name, maps, size, want)
		}
	}
}
