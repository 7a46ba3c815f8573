package main

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
	"golang.org/x/time/rate"
)

// notifyReady tells systemd, if it started this process, that the role is ready,
// and that it is stopping once ctx is canceled.
func notifyReady(ctx context.Context, log *slog.Logger) {
	notify := func(state string) {
		if _, err := daemon.SdNotify(false, state); err != nil {
			log.Warn("cannot notify the service manager", "state", state, "err", err)
		}
	}
	notify(daemon.SdNotifyReady)
	context.AfterFunc(ctx, func() { notify(daemon.SdNotifyStopping) })
}

// startExtension is how long systemd waits for a start after each sign of progress.
const startExtension = 5 * time.Minute

// startProgress returns a function that keeps systemd from timing out a start. It is cheap to call.
func startProgress() func() {
	sometimes := rate.Sometimes{Interval: 5 * time.Second}
	return func() {
		sometimes.Do(func() {
			_, _ = daemon.SdNotify(false, fmt.Sprint("EXTEND_TIMEOUT_USEC=", startExtension.Microseconds())) // notifyReady logs a broken socket
		})
	}
}
