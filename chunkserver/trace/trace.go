// Package trace propagates the ID of a user's request, so that all log lines caused by the request
// carry the same ID.
//
// Within a process the ID travels in the context. Between processes it travels in wire requests and
// in an HTTP header. [Log] adds it to records logged with a context, such as by slog.InfoContext.
package trace

import (
	"context"
	"log/slog"
)

type key struct{}

// With returns a copy of ctx that carries a request ID.
func With(ctx context.Context, request string) context.Context {
	return context.WithValue(ctx, key{}, request)
}

// Request returns the request ID in ctx, or "".
func Request(ctx context.Context) string {
	id, _ := ctx.Value(key{}).(string)
	return id
}

// Log wraps h so that each record includes the request ID from its context.
func Log(h slog.Handler) slog.Handler { return handler{h} }

type handler struct{ slog.Handler }

func (h handler) Handle(ctx context.Context, r slog.Record) error {
	if id := Request(ctx); id != "" {
		r.AddAttrs(slog.String("request", id))
	}
	return h.Handler.Handle(ctx, r)
}

func (h handler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return handler{h.Handler.WithAttrs(attrs)}
}
func (h handler) WithGroup(name string) slog.Handler { return handler{h.Handler.WithGroup(name)} }
