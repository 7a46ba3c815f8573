package client

import (
	"context"
	"fmt"
	"reflect"
	"strconv"
)

// A server ignores a parameter that it does not know, and would report success for a request that it has
// executed only in part. So a field of a request can have a tag such as `since:"11"`. The client sends such a
// field only to a cluster whose metadata has that format, because all its servers then know the field.

// checkFormat returns a NotSupported error if the cluster is too old for a field that the request sets.
func (c *Client) checkFormat(ctx context.Context, action string, request reflect.Value) error {
	for field, value := range request.Fields() {
		tag, gated := field.Tag.Lookup("since")
		if !gated || value.IsZero() {
			continue
		}

		format, _ := strconv.ParseUint(tag, 10, 64) // the tags are constants
		supported, err := c.hasFormat(ctx, format)
		if err != nil {
			return fmt.Errorf("%s: %w", action, err)
		}
		if !supported {
			detail := fmt.Sprintf("%s with %s requires metadata format %d: upgrade all metadata servers first", action, field.Name, format)
			return &Error{Code: NotSupported, Message: NotSupported.Message(), Detail: detail}
		}
	}
	return nil
}

// hasFormat reports whether the cluster has reached a format. It asks only until that is so.
func (c *Client) hasFormat(ctx context.Context, format uint64) (bool, error) {
	if c.format.Load() >= format {
		return true, nil
	}

	caller, err := c.GetCaller(ctx, CallerRequest{})
	if err != nil {
		return false, err
	}
	return caller.Format >= format, nil
}
