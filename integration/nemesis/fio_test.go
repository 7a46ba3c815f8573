package nemesis

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
)

// A verifier runs fio in a loop to write part of a volume and read it back.
type verifier struct {
	t       *testing.T
	stopped atomic.Bool
	rounds  atomic.Int64
	done    sync.WaitGroup
}

// startFio starts writing and verifying an export, which must be ready to open. With -long and in
// upgrades, most bytes are in writes that are large enough to be relayed. Otherwise the load is light.
func startFio(t *testing.T, socket, export string) *verifier {
	v := &verifier{t: t}
	blocks, size, rate := "--bs=4k", "--size=2m", "--rate_iops=300"
	if *long || *previous != "" {
		blocks, size, rate = "--bssplit=4k/80:128k/12:1m/8", "--size=64m", "--rate_iops=0"
	}
	ctx, cancel := context.WithCancel(t.Context())
	v.done.Go(func() {
		defer cancel()
		for !v.stopped.Load() {
			_, err := run(ctx, "", "fio", "--name=verify", "--ioengine=nbd", "--uri=nbd+unix:///"+export+"?socket="+socket,
				"--rw=randwrite", blocks, size, rate, "--iodepth=8", "--allrandrepeat=0",
				"--verify=crc32c", "--verify_fatal=1", "--verify_state_save=0", "--do_verify=1")
			if err != nil {
				t.Error(err)
				return
			}
			v.rounds.Add(1)
		}
	})
	t.Cleanup(func() { cancel(); v.done.Wait() })
	return v
}

// stop waits for the current fio run, including its verification.
func (v *verifier) stop() {
	v.t.Helper()
	v.stopped.Store(true)
	v.done.Wait()
	if v.rounds.Load() == 0 {
		v.t.Error("fio completed no verification round")
	}
}
