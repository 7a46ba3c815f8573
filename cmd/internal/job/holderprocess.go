package job

import (
	"bufio"
	"encoding/json"
	"errors"
	"io"
	"os/exec"
	"syscall"
)

var errHolderDied = errors.New("the process that holds the job's disk was killed")

// holderProcess is the handle on a holder.
type holderProcess struct {
	cmd    *exec.Cmd
	input  io.WriteCloser
	ready  chan Kind
	exited chan struct{}
}

func (j *Job) startHolder(spec Spec) (*holderProcess, error) {
	cmd, input, err := j.Holder.command(spec.Socket == "")
	if err != nil {
		return nil, err
	}
	cmd.Stderr = j.Stderr
	output, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := j.Holder.start(cmd, input); err != nil {
		return nil, err
	}

	h := &holderProcess{cmd: cmd, input: input, ready: make(chan Kind, 1), exited: make(chan struct{})}
	_ = json.NewEncoder(input).Encode(spec) // the result shows whether the holder has died
	go h.follow(output)
	return h, nil
}

// follow ends with the holder.
func (h *holderProcess) follow(output io.Reader) {
	defer close(h.exited)
	if lines := bufio.NewScanner(output); lines.Scan() {
		h.ready <- Kind(lines.Text())
	}
	_ = h.cmd.Wait() // result reads the state
}

// result returns the outcome of a holder that has exited. It has printed its own error.
func (h *holderProcess) result() error {
	switch status := statusOf(h.cmd.ProcessState.Sys().(syscall.WaitStatus)); {
	case status == 0:
		return nil
	case status == Failed || status == diskFailed:
		return status
	case status < Failed && usesSudo(h.cmd):
		return errNoSudo
	case status < Failed:
		return Failed
	}
	return errHolderDied
}
