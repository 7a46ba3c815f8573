package main

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"strings"
)

// A jobLog prints the log of a job's disk like the job's other messages, because its reader is the author of the job.
type jobLog struct {
	to    io.Writer
	attrs []slog.Attr
}

func newJobLog(to io.Writer) *slog.Logger { return slog.New(jobLog{to: to}) }

func (l jobLog) Enabled(_ context.Context, level slog.Level) bool { return level >= slog.LevelInfo }

func (l jobLog) WithGroup(string) slog.Handler { return l }

func (l jobLog) WithAttrs(attrs []slog.Attr) slog.Handler {
	return jobLog{l.to, slices.Concat(l.attrs, attrs)}
}

func (l jobLog) Handle(_ context.Context, r slog.Record) error {
	var details []string
	for _, a := range slices.Concat(l.attrs, slices.Collect(r.Attrs)) {
		details = append(details, a.Key+": "+a.Value.String())
	}
	text := r.Message
	if len(details) > 0 {
		text += " (" + strings.Join(details, ", ") + ")"
	}

	prefix := "localsnap:"
	if r.Level >= slog.LevelWarn {
		prefix = "warning:"
	}
	_, err := fmt.Fprintln(l.to, prefix, plain(text))
	return err
}
