package memory

import (
	"context"
	"errors"
	"os"
	"regexp"
	"runtime/debug"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/integration/testkit/testneed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

func TestGovernor(t *testing.T) {
	const normal = 150
	defer debug.SetGCPercent(debug.SetGCPercent(normal))
	var g governor
	for _, step := range []struct {
		available int64
		scarce    bool
		gcPercent int
	}{
		{lowWater, false, normal},
		{lowWater - 1, true, scarceGCPercent},
		{highWater, true, scarceGCPercent},
		{highWater + 1, false, normal},
		{highWater, false, normal},
	} {
		g.observe(step.available)
		if percent := debug.SetGCPercent(step.gcPercent); buffer.Scarce() != step.scarce || percent != step.gcPercent {
			t.Errorf("%+v: got scarce=%v, GOGC=%d", step, buffer.Scarce(), percent)
		}
	}
}

func TestOnlyIdleProcessWithAmpleMemoryPollsRarely(t *testing.T) {
	for _, tt := range []struct {
		available int64
		busy      bool
		want      time.Duration
	}{
		{ampleMemory + 1, false, calmInterval},
		{ampleMemory + 1, true, pollInterval},
		{ampleMemory, false, pollInterval},
	} {
		if got := nextInterval(tt.available, tt.busy); got != tt.want {
			t.Errorf("%+v: got %v", tt, got)
		}
	}
}

func TestParseAvailable(t *testing.T) {
	got, err := parseAvailable([]byte("MemFree:  1 kB\nMemAvailable:     2048 kB\nBuff"))
	if got != 2<<20 || err != nil {
		t.Errorf("got %d, %v; want 2 MiB", got, err)
	}
	for _, text := range []string{"", "MemFree: 1 kB\n", "MemAvailable: 20"} {
		if got, err := parseAvailable([]byte(text)); err == nil {
			t.Errorf("%q: got %d, want an error", text, got)
		}
	}
}

func TestWatchReadsMeminfo(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := Watch(ctx); err != nil {
		t.Error(err)
	}
}

func TestLockProgram(t *testing.T) {
	tier.Full(t)
	err := LockProgram()
	if errors.Is(err, unix.ENOMEM) || errors.Is(err, unix.EPERM) {
		testneed.Missing(t, "a higher RLIMIT_MEMLOCK")
	}
	if err != nil {
		t.Fatal(err)
	}
	status, err := os.ReadFile("/proc/self/status")
	if err != nil {
		t.Fatal(err)
	}
	if !regexp.MustCompile(`VmLck:\s+[1-9]`).Match(status) {
		t.Errorf("no memory is locked:\n%s", status)
	}
}
