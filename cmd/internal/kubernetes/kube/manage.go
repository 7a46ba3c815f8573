package kube

import (
	"context"
	"net/http"
	"net/url"
	"strings"
)

// The functions in this file leave the types of the objects to the caller.

// Get returns the object at path.
func Get[T any](ctx context.Context, c *Client, path string) (T, error) { return get[T](ctx, c, path) }

// List returns the objects at path that match a label selector, which may be empty.
func List[T any](ctx context.Context, c *Client, path, selector string) (all []T, err error) {
	err = list(ctx, c, request{path: path, query: url.Values{"labelSelector": {selector}}}, func(p page[T]) error {
		all = append(all, p.Items...)
		return nil
	})
	return all, err
}

// Save creates an object in a collection or, if it exists, replaces it. object is a pointer, and is
// updated from the reply. Save fails with a [Conflict] if another client was first.
func (c *Client) Save(ctx context.Context, collection, name string, exists bool, object any) error {
	if exists {
		return c.do(ctx, request{method: http.MethodPut, path: collection + "/" + name, body: object}, object)
	}
	return c.do(ctx, request{method: http.MethodPost, path: collection, body: object}, object)
}

// Apply creates or updates the object at path with a server-side apply, which overrides other clients.
func (c *Client) Apply(ctx context.Context, path string, object any) error {
	query := url.Values{"fieldManager": {"localsnap"}, "force": {"true"}}
	return c.do(ctx, request{method: http.MethodPatch, path: path, query: query, body: object, patch: "application/apply-patch+yaml"}, nil)
}

// SetPodConditions adds or replaces conditions of a pod. It succeeds if the pod is gone, and never
// changes a successor with the same name.
func (c *Client) SetPodConditions(ctx context.Context, namespace, name, uid string, conditions any) error {
	err := c.do(ctx, request{
		method: http.MethodPatch, path: namespaced(namespace, "pods/"+name+"/status"), patch: "application/strategic-merge-patch+json",
		body: map[string]any{"metadata": map[string]any{"uid": uid}, "status": map[string]any{"conditions": conditions}},
	}, nil)
	if NotFound(err) || hasStatus(err, http.StatusUnprocessableEntity) && strings.Contains(err.Error(), "metadata.uid") {
		return nil
	}
	return err
}

// Delete deletes the object at path, but never a successor with the same name.
func (c *Client) Delete(ctx context.Context, path, uid string) error {
	return c.delete(ctx, path, uid, nil)
}

// Evict deletes a pod unless that violates a disruption budget. It reports whether it did.
func (c *Client) Evict(ctx context.Context, namespace, name, uid string) (bool, error) {
	var options deleteOptions
	options.Preconditions.UID = uid
	err := c.do(ctx, request{method: http.MethodPost, path: namespaced(namespace, "pods/"+name+"/eviction"), body: map[string]any{
		"apiVersion": "policy/v1", "kind": "Eviction", "metadata": map[string]any{"name": name}, "deleteOptions": options,
	}}, nil)
	if hasStatus(err, http.StatusTooManyRequests) || NotFound(err) || Conflict(err) {
		return false, nil
	}
	return err == nil, err
}
