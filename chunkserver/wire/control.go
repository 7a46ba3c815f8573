package wire

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/trace"
)

// Encode returns the JSON payload of a control-plane request. If ctx carries a trace ID, the
// payload starts with a line of "#" and that ID, which no JSON value can begin with.
func Encode(ctx context.Context, req any) ([]byte, error) {
	body, err := json.Marshal(req)
	if id := trace.Request(ctx); id != "" && err == nil {
		body = slices.Concat([]byte("#"+id+"\n"), body)
	}
	return body, err
}

// Decode is the inverse of Encode. It returns ctx with the trace ID, if there is one.
func (r *Request) Decode(ctx context.Context, req any) (context.Context, error) {
	body := r.Payload
	if marked, ok := bytes.CutPrefix(body, []byte("#")); ok {
		id, rest, _ := bytes.Cut(marked, []byte("\n"))
		ctx, body = trace.With(ctx, string(id)), rest
	}
	if err := json.Unmarshal(body, req); err != nil {
		return ctx, fmt.Errorf("%w: request of kind %d: %w", chunk.ErrInvalid, r.Kind, err)
	}
	return ctx, nil
}

// Ask sends a control-plane request and, unless resp is nil, decodes the reply into it.
func Ask(ctx context.Context, c *Conn, kind Kind, req, resp any) error {
	body, err := Encode(ctx, req)
	if err != nil {
		return fmt.Errorf("encode request of kind %d: %w", kind, err)
	}
	reply, err := c.Call(ctx, kind, body, nil)
	if err != nil || resp == nil {
		return err
	}
	if err := json.Unmarshal(reply, resp); err != nil {
		return fmt.Errorf("decode reply of kind %d: %w", kind, err)
	}
	return nil
}

// Answer decodes a control-plane request, runs work in a goroutine of the connection, and replies
// with the result.
func Answer[Req, Resp any](r *Request, work func(context.Context, Req) (Resp, error)) {
	r.Go(func(ctx context.Context) {
		var req Req
		ctx, err := r.Decode(ctx, &req)
		if err != nil {
			r.Refuse(err)
			return
		}
		r.Return(work(ctx, req))
	})
}

// Return replies to a control-plane request with resp as JSON, or with err.
func (r *Request) Return(resp any, err error) {
	if err != nil {
		r.Refuse(err)
		return
	}
	body, err := json.Marshal(resp)
	if err != nil {
		r.Refuse(fmt.Errorf("encode reply of kind %d: %w", r.Kind, err))
		return
	}
	r.Reply(body, nil)
}
