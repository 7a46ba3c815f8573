package gateway

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// The metadata context localsnap:changed-since:BASE reports where a snapshot differs from an
// earlier one. BASE is the name of a snapshot of the same volume, or the UUID of any snapshot of
// the same lineage that the client may read. Bit 0 of the flags is set where the two may differ,
// as in QEMU's dirty bitmap contexts.
//
// The base stays attached for the life of the connection, because chunkservers cannot compare
// with a deleted snapshot.
const (
	namespace    = "localsnap:"
	changedSince = namespace + "changed-since:"

	flagChanged uint32 = 1 << 0
)

// baseOf returns the base that a context of an export names.
func baseOf(export, context string) (base name, ok bool) {
	text, ok := strings.CutPrefix(context, changedSince)
	if id, err := uuid.Parse(text); err == nil {
		return name{snapshot: id.String()}, ok
	}
	return name{parseName(export).path, text}, ok && text != ""
}

// Contexts returns an export's contexts that match a query.
func (e exports) Contexts(ctx context.Context, export, query string, list bool) ([]string, error) {
	if isDisk(export) {
		return nil, nil
	}
	if err := e.checkEnabled(ctx); err != nil {
		return nil, err
	}
	of, err := e.gateway.Stat(ctx, e.client, export)
	if err != nil || !of.ReadOnly {
		return nil, nbdError(err)
	}
	switch {
	case !list:
	case query == "":
		return []string{changedSince}, nil
	case query == namespace, query == changedSince:
		return e.bases(ctx, export)
	}
	named, ok := baseOf(export, query)
	if !ok {
		return nil, nil
	}
	base, err := e.gateway.stat(ctx, e.client, named)
	if errors.Is(err, wire.ErrNotExist) || err == nil && (base.Root != of.Root || !base.ReadOnly) {
		return nil, nil
	}
	return []string{query}, nbdError(err)
}

// bases lists the contexts for the other snapshots of an export's volume.
func (e exports) bases(ctx context.Context, export string) ([]string, error) {
	names, err := e.gateway.List(ctx, e.client)
	if err != nil {
		return nil, nbdError(err)
	}
	of := parseName(export)
	names = slices.DeleteFunc(names, func(called string) bool {
		n := parseName(called)
		return n.path != of.path || n.snapshot == "" || n == of
	})
	for i, called := range names {
		names[i] = changedSince + parseName(called).snapshot
	}
	return names, nil
}

// Describe opens a context of a device.
func (e exports) Describe(ctx context.Context, d nbd.Device, context string) (nbd.Context, error) {
	of, ok := d.(device).use.(*Device)
	if !ok {
		return nil, fmt.Errorf("%w: a disk has no %s", nbd.ErrInvalid, context)
	}
	named, ok := baseOf(of.key.name.String(), context)
	if !ok {
		return nil, fmt.Errorf("%w: no metadata context %s", nbd.ErrInvalid, context)
	}
	base, err := e.gateway.openName(ctx, e.client, named)
	if err != nil {
		return nil, nbdError(err)
	}
	differ, err := e.gateway.volumes.Diff(of.attached, base.attached)
	if err != nil {
		return nil, nbdError(errors.Join(err, base.Close()))
	}
	return changes{base, differ}, nil
}

// changes reports the ranges that have changed since a snapshot.
type changes struct {
	base   *Device
	differ extents
}

func (c changes) Status(ctx context.Context, off, n int64, limit int) ([]nbd.Status, error) {
	runs, err := c.differ.Extents(ctx, uint64(off), uint64(n), limit)
	if err != nil {
		return nil, nbdError(err)
	}
	told := make([]nbd.Status, len(runs))
	for i, run := range runs {
		told[i].Length = int64(run.Len)
		if run.Data {
			told[i].Flags = flagChanged
		}
	}
	return told, nil
}

// Close releases the base as finished. If the client was cut off, its own device reports that.
func (c changes) Close() error { return nbdError(c.base.close(true)) }
