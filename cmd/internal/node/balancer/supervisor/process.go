package supervisor

import (
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"
)

// A process is a running child.
type process struct {
	cmd  *exec.Cmd
	done chan struct{} // closed when it has exited
}

// start runs a program with an empty environment. Its output goes to the unit's journal.
func start(cmd *exec.Cmd) (*process, error) {
	cmd.Env, cmd.Stdout, cmd.Stderr = []string{}, os.Stderr, os.Stderr
	if err := cmd.Start(); err != nil {
		return nil, err
	}

	p := &process{cmd, make(chan struct{})}
	go func() {
		defer close(p.done)
		_ = cmd.Wait() // the program logs why it exits
	}()
	return p, nil
}

func (p *process) exited() bool {
	select {
	case <-p.done:
		return true
	default:
		return false
	}
}

func (p *process) signal(s syscall.Signal) { _ = p.cmd.Process.Signal(s) } // fails only if it has exited

// exitWait bounds the wait for a process that has been told to exit.
const exitWait = 3 * time.Second

// end sends a signal, and waits for the exit.
func (p *process) end(s syscall.Signal) {
	p.signal(s)
	select {
	case <-p.done:
	case <-time.After(exitWait):
	}
}

// A directory holds the rendered files. Only root can write it.
type directory struct {
	path    string
	haproxy *syscall.Credential
}

func (d directory) join(name string) string { return filepath.Join(d.path, name) }

// write atomically replaces a file that only root and HAProxy can read.
func (d directory) write(name string, content []byte) error {
	temporary := d.join(name + ".tmp")
	if err := os.WriteFile(temporary, content, 0o640); err != nil {
		return err
	}
	if err := os.Chown(temporary, 0, int(d.haproxy.Gid)); err != nil {
		return err
	}
	return os.Rename(temporary, d.join(name))
}
