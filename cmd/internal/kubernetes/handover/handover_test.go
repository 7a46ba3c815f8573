package handover

import (
	"context"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

type container struct {
	terminate context.CancelFunc
	serving   atomic.Bool
}

func start(t *testing.T, dir, name string, idle func() (bool, error)) *container {
	ctx, terminate := context.WithCancel(t.Context())
	c, ended := &container{terminate: terminate}, make(chan error, 1)
	go func() {
		ended <- Process{Dir: dir, Name: name, Idle: idle, Log: slog.New(slog.DiscardHandler)}.Run(ctx, func(ctx context.Context) error {
			c.serving.Store(true)
			defer c.serving.Store(false)
			<-ctx.Done()
			return nil
		})
	}()
	t.Cleanup(func() {
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
	synctest.Wait()
	return c
}

func expect(t *testing.T, after time.Duration, serving bool, containers ...*container) {
	t.Helper()
	time.Sleep(after)
	for i, c := range containers {
		if c.serving.Load() != serving {
			t.Fatalf("container %d serves: %v, want %v", i, !serving, serving)
		}
	}
}

func inUse() (bool, error) { return false, nil }

func TestUpgrade(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		driver, gateway := start(t, dir, "driver", inUse), start(t, dir, "gateway", nil)
		newDriver, newGateway := start(t, dir, "driver", inUse), start(t, dir, "gateway", nil)
		expect(t, time.Minute, false, newDriver, newGateway)
		driver.terminate()
		gateway.terminate()
		expect(t, 2*pause, true, newDriver, newGateway)
		expect(t, 0, false, driver, gateway)
	})
}

func TestReboot(t *testing.T) {
	for _, podsStop := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			dir := t.TempDir()
			var idle atomic.Bool
			driver := start(t, dir, "driver", func() (bool, error) { return idle.Load(), nil })
			gateway, storage := start(t, dir, "gateway", nil), start(t, dir, "storage", nil)
			gateway.terminate()
			storage.terminate()
			time.Sleep(signalSkew / 2)
			driver.terminate()
			expect(t, 30*time.Second, true, driver, gateway, storage)
			idle.Store(podsStop)
			if !podsStop {
				time.Sleep(limit - 30*time.Second)
			}
			expect(t, time.Second, false, driver, gateway, storage)
		})
	}
}
