package image

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/integration/testkit/testneed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// workshop is a directory with a disk of random data in disk.raw, in which tests create images.
type workshop struct {
	dir  string
	disk []byte
}

func newWorkshop(t *testing.T) workshop {
	t.Helper()
	if tier.Short() {
		t.Skip("mostly runs other programs")
	}
	testneed.Programs(t, "qemu-img")
	w := workshop{t.TempDir(), make([]byte, 256<<10)}
	rand.NewChaCha8([32]byte{2}).Read(w.disk)
	check(t, os.WriteFile(filepath.Join(w.dir, "disk.raw"), w.disk, 0o600))
	return w
}

// run runs a shell script, in which "to FORMAT FILE OPTION..." converts disk.raw.
func (w workshop) run(t *testing.T, script string) {
	t.Helper()
	cmd := exec.Command("bash", "-euc", `to() { qemu-img convert -f raw -O "$1" "${@:3}" disk.raw "$2"; }; `+script)
	cmd.Dir = w.dir
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", script, err, out)
	}
}

// load imports a file, and returns the content of the volume.
func (w workshop) load(t *testing.T, name string) ([]byte, error) {
	t.Helper()
	in, err := Open(t.Context(), filepath.Join(w.dir, name), Options{AllowExternal: true})
	if err != nil {
		return nil, err
	}
	defer in.Close()
	to := newVolume(t, max(in.Size, blockSize))
	if err := in.CopyTo(t.Context(), to, new(Progress)); err != nil {
		return nil, err
	}
	return os.ReadFile(to.file.Name())
}

// Each kind of image imports as its disk. With the end of one of its files missing, it is rejected,
// unless that end held no data.
func TestCompleteAndTruncated(t *testing.T) {
	t.Parallel()
	const dirty = `; printf '\1' | dd of=dirty bs=1 seek=79 conv=notrunc status=none`
	for _, c := range []struct{ name, script, cut string }{
		{name: "clean", script: "to qcow2 clean"},
		{name: "dirty", script: "to qcow2 dirty -o lazy_refcounts=on" + dirty},
		{name: "top", cut: "base", script: "to qcow2 base; qemu-img create -qf qcow2 -b base -F qcow2 top"},
		{name: "split", cut: "data", script: "to qcow2 split -o data_file=$PWD/data"},
		{name: "a.vmdk", script: "to vmdk a.vmdk"},
		{name: "a.vmdk", cut: "a-flat.vmdk", script: "to vmdk a.vmdk -o subformat=monolithicFlat"},
		{name: "a.vmdk", cut: "a-s001.vmdk", script: "to vmdk a.vmdk -o subformat=twoGbMaxExtentSparse"},
		{name: "dynamic", script: "to vpc dynamic -o force_size=on"},
		{name: "a.vhd", script: "to vpc a.vhd -o subformat=fixed,force_size=on"},
		{name: "a.vhd.gz", script: "to vpc a.vhd -o subformat=fixed,force_size=on; gzip a.vhd"},
		{name: "a.img.gz", script: "gzip <disk.raw >a.img.gz"},
		{name: "a.raw.zst", script: "zstd -q disk.raw -o a.raw.zst"},
		{name: "skippable.img", script: `{ printf 'P*M\x18\0\0\0\0'; zstd <disk.raw; } >skippable.img`},
		{name: "lzma.img", script: "xz -0 --format=lzma <disk.raw >lzma.img"},
		{name: "a.qcow2.xz", script: "to qcow2 a.qcow2; xz -0 a.qcow2"},
		{name: "a.ova", script: "to vmdk a.vmdk -o subformat=streamOptimized; echo '<?xml' | tee a.ovf >a.mf; tar -cf a.ova a.ovf a.vmdk a.mf"},
		{name: "a.raw.tgz", script: "tar --format=v7 -czf a.raw.tgz disk.raw"},
		{name: "qcow2.img", script: "to qcow2 qcow2.img"},
		{name: "fixed", script: "to vpc fixed -o subformat=fixed,force_size=on"},
		{name: "a.tar.gz", script: "tar -Sczf a.tar.gz disk.raw"},
	} {
		t.Run(c.name+" "+c.cut, func(t *testing.T) {
			t.Parallel()
			w := newWorkshop(t)
			w.run(t, c.script)
			if got, err := w.load(t, c.name); err != nil || !bytes.Equal(got, w.disk) {
				t.Fatalf("the volume has %d bytes and differs from the disk (error: %v)", len(got), err)
			}
			file := filepath.Join(w.dir, cmp.Or(c.cut, c.name))
			size, err := fileSize(file)
			check(t, err)
			for _, size := range []int64{size - 4096, size / 2, size / 3} {
				check(t, os.Truncate(file, size))
				if got, err := w.load(t, c.name); err == nil && !bytes.Equal(got, w.disk) {
					t.Errorf("cut to %d bytes, it imports with other content", size)
				}
			}
		})
	}
}

func TestRejectedContainers(t *testing.T) {
	t.Parallel()
	w := newWorkshop(t)
	for _, c := range []struct{ name, script, want string }{
		{"a.br", "cp disk.raw a.br", "--format raw"},
		{"a.qcow2.gz", "gzip <disk.raw >a.qcow2.gz", "is named .qcow2"},
		{"page", "echo '<!DOCTYPE html>' >page", "web page"},
		{"two.ova", "cp disk.raw b.img; tar -cf two.ova disk.raw b.img", "several disks"},
		{"none.ova", "echo >a.ovf; tar -cf none.ova a.ovf", "has no file"},
		{"deep", "echo data | gzip | gzip | gzip | gzip | gzip >deep", "more than 4 times"},
		{"flipped", "tar -cz disk.raw >flipped; printf x | dd of=flipped bs=1 seek=9000 conv=notrunc status=none", "checksum"},
		{"window", "zstd --long=30 -q <disk.raw >window", "cannot unpack"},
		{"child", `to vpc child; printf '\4' | dd of=child bs=1 seek=63 conv=notrunc status=none`, "differencing"},
		{"top.gz", "qemu-img create -qf qcow2 -b $PWD/disk.raw -F raw top; gzip top", "refers to another file"},
	} {
		w.run(t, c.script)
		if _, err := w.load(t, c.name); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: %v, want %q", c.name, err, c.want)
		}
	}
}

// An import that stops half way through a stream has no file that a kill could leave behind, and ends
// although its input does not.
func TestInterruptedStream(t *testing.T) {
	w, temp := newWorkshop(t), t.TempDir()
	w.run(t, "to qcow2 image; xz -0 image; mkfifo pipe")
	packed, err := os.ReadFile(filepath.Join(w.dir, "image.xz"))
	check(t, err)
	pipe, err := os.OpenFile(filepath.Join(w.dir, "pipe"), os.O_RDWR, 0)
	check(t, err)
	defer pipe.Close()
	to := newVolume(t, blockSize)
	t.Setenv("TMPDIR", temp)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	done := make(chan error, 1)
	go func() {
		in, err := Open(ctx, pipe.Name(), Options{})
		if err == nil {
			err = in.CopyTo(ctx, to, new(Progress))
			in.Close()
		}
		done <- err
	}()
	_, err = pipe.Write(packed[:len(packed)-100])
	check(t, err)
	for !hasOpened(temp) {
		select {
		case err := <-done:
			t.Fatalf("the import ended early: %v", err)
		case <-time.After(time.Millisecond):
		}
	}
	cancel()
	if err := <-done; !errors.Is(err, context.Canceled) || to.written.Load() > 0 {
		t.Errorf("the import returned %v after writing %d bytes", err, to.written.Load())
	}
}

// hasOpened reports whether this process has a file open that was in dir and has been removed.
func hasOpened(dir string) bool {
	files, _ := filepath.Glob("/proc/self/fd/*")
	return slices.ContainsFunc(files, func(fd string) bool {
		target, _ := os.Readlink(fd)
		return strings.HasPrefix(target, dir) && strings.HasSuffix(target, " (deleted)")
	})
}
