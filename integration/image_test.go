package integration

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/localsnap/localsnap/integration/testkit/testneed"
)

// startPiped starts a localsnap command, and returns it with its standard output.
func (c *Cluster) startPiped(ctx context.Context, t *testing.T, args ...string) (*exec.Cmd, *bufio.Reader) {
	t.Helper()
	cmd := c.command(ctx, args...)
	cmd.Stderr = t.Output()
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { cmd.Process.Kill(); cmd.Wait() })
	return cmd, bufio.NewReader(out)
}

// startJSON starts a localsnap command that prints one JSON value when it is ready, and decodes that.
func (c *Cluster) startJSON(ctx context.Context, t *testing.T, value any, args ...string) *exec.Cmd {
	t.Helper()
	cmd, out := c.startPiped(ctx, t, append(args, "--json")...)
	if err := json.NewDecoder(out).Decode(value); err != nil {
		t.Fatalf("localsnap %s: %v", strings.Join(args, " "), err)
	}
	return cmd
}

// An import from standard input is killed. Its volume is unusable, and the repeated command replaces it.
func TestKilledImport(t *testing.T) {
	t.Parallel()
	needTools(t)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	c := start(t, t.TempDir())
	data := bytes.Repeat([]byte{7}, 5<<20)
	first := c.command(ctx, "volume", "import", "-", "/disk")
	stdin, err := first.StdinPipe()
	if err == nil {
		err = first.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	if _, err := stdin.Write(data); err != nil { // returns when the import has read the first chunk
		t.Fatal(err)
	}
	repeat := func() ([]byte, error) {
		cmd := c.command(ctx, "volume", "import", "-", "/disk")
		cmd.Stdin = bytes.NewReader(data[:4096])
		return cmd.CombinedOutput()
	}
	if out, err := repeat(); err == nil || !strings.Contains(string(out), "is reserved for the import of") {
		t.Errorf("a second import during the first: %v\n%s", err, out)
	}
	first.Process.Kill()
	first.Wait()
	if _, err := run(ctx, "", "qemu-io", "-r", "-f", "raw", c.URI("/disk"), "-c", "read 0 4k"); err == nil {
		t.Error("the half-imported volume is readable")
	}
	for _, args := range [][]string{{"snapshot", "create", "/disk@now"}, {"clone", "create", "/disk", "/clone"}, {"volume", "export", "/disk", filepath.Join(t.TempDir(), "out")}} {
		if out, _ := c.command(ctx, args...).CombinedOutput(); !bytes.Contains(out, []byte("is incomplete")) {
			t.Errorf("localsnap %v: %s", args, out)
		}
	}
	if out, err := repeat(); err != nil {
		t.Fatalf("repeated import: %v\n%s", err, out)
	}

	export := c.command(ctx, "volume", "export", "/disk", "-")
	stdout, err := export.StdoutPipe()
	if err == nil {
		err = export.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	got, err := bufio.NewReaderSize(stdout, 8192).Peek(8192)
	if err != nil || !bytes.Equal(got, append(data[:4096:4096], make([]byte, 4096)...)) {
		t.Errorf("the export differs from the second import (error: %v)", err)
	}
	stdout.Close()
	if err := export.Wait(); err == nil || strings.Contains(c.must(t, "snapshot", "list", "/disk"), "held") {
		t.Errorf("an export to a closed pipe returned %v, or left its snapshot", err)
	}
}

// A backup of a mounted ext4, whose file exists only in the journal, is read after the cluster is gone.
func TestReadBackupWithoutCluster(t *testing.T) {
	t.Parallel()
	needTools(t)
	need(t, "nbdfuse", "mkfs.ext4", "mount", "umount", "blkid", "partx")
	testneed.Devices(t, "/dev/fuse", "/dev/loop-control")
	if !isolate(t) {
		return
	}
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	c, dir, repository := start(t, t.TempDir()), t.TempDir(), t.TempDir()
	image, mounted := filepath.Join(dir, "disk"), filepath.Join(dir, "mounted")
	t.Cleanup(func() { syscall.Unmount(mounted, syscall.MNT_DETACH) })
	// The file system is in the only partition, which starts at 1 MiB and has 16 MiB.
	script := exec.CommandContext(ctx, "bash", "-euc", `PATH=$PATH:/usr/sbin:/sbin
		mkdir mounted; truncate -s 16M fs; mkfs.ext4 -q fs; mount -o loop fs mounted
		echo hello >mounted/file; sync mounted/file
		{ head -c 450 /dev/zero; printf '\x83\0\0\0\0\x08\0\0\0\x80\0\0'; head -c 48 /dev/zero; printf '\x55\xaa'; } >disk
		dd if=fs of=disk bs=1M seek=1 status=none; umount mounted`)
	script.Dir = dir
	if out, err := script.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	c.must(t, "volume", "import", image, "/db")
	c.must(t, "backup", "create", "/db", repository, "--init")
	c.Kill()
	pins := func() int { found, _ := filepath.Glob(filepath.Join(repository, "pins", "*")); return len(found) }

	for _, end := range []string{"umount", "SIGTERM", "SIGKILL"} {
		mount := c.startJSON(ctx, t, new(any), "backup", "mount", repository, "/db@latest", mounted)
		if got, err := os.ReadFile(filepath.Join(mounted, "file")); string(got) != "hello\n" || pins() != 1 {
			t.Errorf("the file holds %q (error: %v), with %d pins", got, err, pins())
		}
		if err := os.WriteFile(filepath.Join(mounted, "new"), nil, 0o600); !errors.Is(err, syscall.EROFS) {
			t.Errorf("a write: %v", err)
		}
		var err error
		switch end {
		case "umount":
			err = errors.Join(syscall.Unmount(mounted, syscall.MNT_DETACH), mount.Wait())
		case "SIGTERM":
			err = errors.Join(mount.Process.Signal(syscall.SIGTERM), mount.Wait())
		case "SIGKILL":
			mount.Process.Kill()
			mount.Wait()
			err = errors.Join(syscall.Unmount(mounted, syscall.MNT_DETACH), os.RemoveAll(filepath.Join(repository, "pins")))
		}
		if left, _ := os.ReadDir(mounted); err != nil || len(left) > 0 || pins() > 0 {
			t.Fatalf("after %s: %v; %d files and %d pins are left", end, err, len(left), pins())
		}
	}

	mount, out := c.startPiped(ctx, t, "backup", "mount", repository, "/db@latest", mounted)
	line, err := out.ReadString('\n')
	if err := errors.Join(err, mount.Process.Signal(syscall.SIGTERM), mount.Wait()); err != nil {
		t.Fatal(err)
	}
	checkSample(t, "protect/restore.md", "localsnap backup mount", line)

	var served struct{ URI string }
	serve := c.startJSON(ctx, t, &served, "backup", "serve", repository, "/db@latest", "--nbd-port", "0")
	if _, err := run(ctx, "", "qemu-io", "-f", "raw", served.URI, "-c", "write 0 4k"); err == nil || pins() != 1 {
		t.Errorf("the served backup is writable, or has %d pins", pins())
	}
	restored := filepath.Join(dir, "restored")
	c.must(t, "backup", "restore", repository, "/db@latest", "--to-file", restored)
	for _, other := range []string{served.URI, restored} {
		if out, err := run(ctx, "", "qemu-img", "compare", "-f", "raw", "-F", "raw", image, other); err != nil {
			t.Errorf("%s differs: %s", other, out)
		}
	}
	if err := errors.Join(serve.Process.Signal(syscall.SIGTERM), serve.Wait()); err != nil || pins() > 0 {
		t.Errorf("serve ended with %v, and left %d pins", err, pins())
	}
}
