package main

import (
	"io"
	"log"
	"log/slog"
	"os"
	"reflect"
	"slices"
	"sync/atomic"

	"github.com/alecthomas/kong"

	"github.com/localsnap/localsnap/chunkserver/trace"
	"github.com/localsnap/localsnap/cmd/role/logqueue"
)

// services lists the commands that serve others until they are stopped. A blocked log must not stop them, so they
// write it through a queue. The other commands wait for their reader, who may be using a pager.
var services = []reflect.Type{
	reflect.TypeFor[nodeServe](), reflect.TypeFor[nodePod](), reflect.TypeFor[devCmd](),
	reflect.TypeFor[serverCmd](), reflect.TypeFor[chunkserverServe](), reflect.TypeFor[gatewayCmd](),
	reflect.TypeFor[disksCmd](), reflect.TypeFor[relayCmd](), reflect.TypeFor[overlayCmd](),
	reflect.TypeFor[dockerCmd](), reflect.TypeFor[csiCmd](), reflect.TypeFor[operatorCmd](), reflect.TypeFor[backupRunner](),
}

// isService is set once the process has begun to run one of the services.
var isService atomic.Bool

// queueLogOfService makes the process use the queue of its standard error, if command is a service.
func queueLogOfService(command *kong.Context) {
	if slices.Contains(services, command.Selected().Target.Type()) {
		isService.Store(true)
		log.SetOutput(logqueue.Stderr) // for libraries
	}
}

// A logWriter writes to the queue instead if its writer is the standard error of a service. It checks that for
// each line, because the parser creates some loggers before the command is known.
type logWriter struct{ to io.Writer }

func (w logWriter) Write(line []byte) (int, error) {
	if w.to == os.Stderr && isService.Load() {
		return logqueue.Stderr.Write(line)
	}
	return w.to.Write(line)
}

func newLog(w io.Writer, level slog.Level) *slog.Logger {
	return slog.New(trace.Log(slog.NewTextHandler(logWriter{w}, &slog.HandlerOptions{Level: level})))
}
