package integration

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/localsnap/localsnap/integration/internal/source"
	"github.com/localsnap/localsnap/internal/program"
)

// tools are the programs that a Story runs.
var tools = []string{"nbdcopy", "nbdinfo", "qemu-img", "qemu-io", "fio", "mkfs.ext4", "e2fsck"}

// pollInterval is the minimum delay between two polls in wait.
const pollInterval = 5 * time.Millisecond

// LookPath is like exec.LookPath but also searches the directories, such as /usr/sbin, that an
// unprivileged user's PATH may omit.
func LookPath(tool string) (string, error) { return program.Find(tool) }

// builtVersion is the version that Build stamps into the binary.
const builtVersion = "0.0.0-built"

// builtVariable names the binary that "make test-all" has built for all packages, with builtVersion.
const builtVariable = "LOCALSNAP_TEST_BINARY"

// Build compiles a static localsnap, like the released one, to the path binary. If the environment
// variable LOCALSNAP_TEST_BINARY names such a file, Build copies that instead.
func Build(binary string) error {
	if built := os.Getenv(builtVariable); built != "" {
		if out, err := exec.Command("cp", built, binary).CombinedOutput(); err != nil {
			return fmt.Errorf("copy $%s: %w\n%s", builtVariable, err, out)
		}
		return nil
	}
	build := exec.Command("go", "build", "-ldflags=-s -w -X main.version="+builtVersion, "-o", binary, "github.com/localsnap/localsnap/cmd/localsnap")
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		return fmt.Errorf("build localsnap: %w\n%s", err, out)
	}
	return nil
}

// BuildCommit compiles localsnap at a commit or tag of the repository that contains the
// working directory. A shallow clone may need "git fetch --unshallow" first.
func BuildCommit(commit, binary string) error {
	dir, err := os.MkdirTemp("", "localsnap-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	if err := source.Extract(context.Background(), commit, dir); err != nil {
		return err
	}
	build := exec.Command("go", "build", "-trimpath", "-o", binary, "./cmd/localsnap")
	build.Dir, build.Env = dir, append(os.Environ(), "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		return fmt.Errorf("build %s: %w\n%s", commit, err, out)
	}
	return nil
}

// GoSource returns a directory with many real files: Go's source tree, or /usr/share if that
// is missing.
func GoSource(ctx context.Context) string {
	root, err := exec.CommandContext(ctx, "go", "env", "GOROOT").Output()
	if src := filepath.Join(strings.TrimSpace(string(root)), "src"); err == nil {
		if _, err := os.Stat(src); err == nil {
			return src
		}
	}
	return "/usr/share"
}

// run runs a tool in dir and returns its combined output. On failure, the error includes the
// output.
func run(ctx context.Context, dir, tool string, args ...string) (string, error) {
	path, err := LookPath(tool)
	if err != nil {
		return "", err
	}
	cmd := exec.CommandContext(ctx, path, args...)
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	if err != nil {
		return string(out), fmt.Errorf("%s %s: %w\n%s", tool, strings.Join(args, " "), err, out)
	}
	return string(out), nil
}

// nbdcopy copies between files and exports, and reports the percentage done.
func nbdcopy(ctx context.Context, from, to string, progress func(percent int)) error {
	r, w, err := os.Pipe()
	if err != nil {
		return err
	}
	defer r.Close()
	// The first of ExtraFiles is the child's descriptor 3.
	cmd := exec.CommandContext(ctx, "nbdcopy", "--flush", "--progress=3", from, to)
	cmd.ExtraFiles = []*os.File{w}
	var out strings.Builder
	cmd.Stdout, cmd.Stderr = &out, &out
	err = cmd.Start()
	w.Close()
	if err != nil {
		return err
	}
	lines := bufio.NewScanner(r)
	for lines.Scan() { // until the child closes its end
		done, _, _ := strings.Cut(lines.Text(), "/")
		if percent, err := strconv.Atoi(done); err == nil {
			progress(percent)
		}
	}
	if err := cmd.Wait(); err != nil {
		return fmt.Errorf("nbdcopy %s %s: %w\n%s", from, to, err, out.String())
	}
	return nil
}

// A session is an idle qemu-io process that keeps an export open.
type session struct {
	cmd *exec.Cmd
	in  io.WriteCloser
}

// open attaches image, as returned by [Cluster.Image], and confirms the attachment by zeroing
// the first 4 KiB. The caller must close the session.
func open(ctx context.Context, image string) (*session, error) {
	cmd := exec.CommandContext(ctx, "qemu-io", image)
	in, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	s := &session{cmd: cmd, in: in}
	if _, err := io.WriteString(in, "write -P 0 0 4k\n"); err != nil {
		s.close()
		return nil, err
	}
	lines := bufio.NewScanner(out)
	for lines.Scan() {
		if strings.Contains(lines.Text(), "wrote 4096/4096") {
			return s, nil
		}
	}
	return nil, fmt.Errorf("qemu-io wrote nothing: %w", s.close())
}

// close detaches the export and waits for qemu-io to exit.
func (s *session) close() error {
	s.in.Close()
	return s.cmd.Wait()
}

// wait polls look until it returns true or an error, or ctx is done. Because look may start
// processes, wait sleeps at least twice as long as each call took.
func wait(ctx context.Context, what string, look func() (bool, error)) error {
	for {
		began := time.Now()
		if ok, err := look(); ok || err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("waiting for %s: %w", what, ctx.Err())
		case <-time.After(max(pollInterval, 2*time.Since(began))):
		}
	}
}
