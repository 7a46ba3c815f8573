package disk

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"testing"
)

// onWait is a context that calls do whenever something waits for it.
type onWait struct {
	context.Context
	do func()
}

func (c onWait) Done() <-chan struct{} {
	c.do()
	return c.Context.Done()
}

// A process that only probes a device does not count as its user.
func TestProbeIsNoUser(t *testing.T) {
	_, d, _ := loopDisk(t, "ext4")
	device, err := os.Open(d.Device)
	must(t, err)
	defer device.Close()
	probe := exec.Command("sleep", "600")
	probe.Stdin = device
	stop := background(t, probe)
	if err := d.checkUnused(t.Context()); !errors.Is(err, ErrInUse) {
		t.Errorf("while the device stays open: %v, want ErrInUse", err)
	}
	if err := d.checkUnused(onWait{t.Context(), stop}); err != nil {
		t.Errorf("after the process has closed the device: %v", err)
	}
}
