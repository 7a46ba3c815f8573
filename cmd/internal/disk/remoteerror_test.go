package disk

import (
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestOutageShowsItsLatestError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		remote := Remote{Dir: t.TempDir()}
		o := outage{dir: remote.Dir, log: slog.New(slog.NewTextHandler(&log, nil))}

		for _, text := range []string{"connection refused", "unknown authority"} {
			for range 60 {
				o.fail(errors.New(text))
				time.Sleep(time.Second)
			}
			if remote.LastError() != text || strings.Count(log.String(), text) != 1 {
				t.Errorf("after %q, the last error is %q, and the log: %s", text, remote.LastError(), &log)
			}
		}

		o.end()
		if remote.LastError() != "" {
			t.Error("the error outlasts the outage")
		}
	})
}
