package nbdrelay

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestFlushes(t *testing.T) {
	// The step "local" is a flush that the relay must answer, and "remote" one that must reach the server.
	for _, steps := range []string{
		"remote",
		"write local remote",
		"write write local write local",
		"trim local",
		"read remote",
		"write second local",
		"write second moment remote",
		"failure remote",
		"failure write remote",
		"write failure remote",
		"write reconnect remote",
		"failure reconnect write local",
		"unanswered remote",
	} {
		t.Run(steps, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { runFlushSteps(t, strings.Fields(steps)) })
		})
	}
}

func runFlushSteps(t *testing.T, steps []string) {
	const failing, hanging = 1 * page, 2 * page // offsets
	v, r := startVolume(t, block, 0, nil, func(c call) fate {
		if c.Offset == hanging {
			return fate{before: time.Hour}
		}
		return fate{fails: c.Offset == failing}
	})
	flushes := func() int { return v.count(func(c call) bool { return c.command == cmdFlush }) }
	ctx, c, data := t.Context(), r.connect(), make([]byte, 1)

	for i, step := range steps {
		var err error
		switch step {
		case "write":
			err = c.WriteAt(ctx, data, 0)
		case "trim":
			err = c.Discard(ctx, 0, page)
		case "read":
			_, err = c.Read(ctx, 0, page)
		case "failure":
			if c.WriteAt(ctx, data, failing) == nil {
				t.Error("the failed write has succeeded")
			}
		case "unanswered":
			go c.WriteAt(ctx, data, hanging)
			synctest.Wait()
		case "second":
			time.Sleep(time.Second)
		case "moment":
			time.Sleep(time.Millisecond)
		case "reconnect":
			c = r.connect()
		default:
			before := flushes()
			err = c.Flush(ctx)
			if reached := flushes() > before; reached != (step == "remote") {
				t.Errorf("step %d is not a %s flush", i+1, step)
			}
		}
		if err != nil {
			t.Errorf("step %d: %v", i+1, err)
		}
	}
}
