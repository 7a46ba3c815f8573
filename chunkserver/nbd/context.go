package nbd

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
)

// A metadata context reports a property of an export's blocks. Unless Info.NoStatus is set, an export has
// base:allocation, which comes from the Device's Extents. An Exports may add more.

// Describer is an Exports with further metadata contexts.
type Describer interface {
	// Contexts returns the names of an export's contexts that match a query. If list is set, the
	// query may also be a prefix, or empty. A name returned for the empty query may itself be a
	// query that matches several contexts.
	Contexts(ctx context.Context, export, query string, list bool) ([]string, error)

	// Describe opens a context of a device that Open has returned for the export.
	Describe(ctx context.Context, d Device, name string) (Context, error)
}

// Context is an open metadata context of a device. It is closed before the device.
type Context interface {
	// Status describes n bytes at off, like the Extents of a Device. The rules for calling a
	// Device's methods apply.
	Status(ctx context.Context, off, n int64, limit int) ([]Status, error)
	Close() error
}

// MaxExtents is the most extents in a reply to BLOCK_STATUS, which may cover less than the request.
const MaxExtents = 4096

// Status is a run of bytes with the same flags.
type Status struct {
	Length int64  // in bytes, at least 1
	Flags  uint32 // defined by the context
}

// allocation is the context base:allocation of a device.
type allocation struct{ device Device }

func (a allocation) Status(ctx context.Context, off, n int64, limit int) ([]Status, error) {
	extents, err := a.device.Extents(ctx, off, n, limit)
	if err != nil {
		return nil, err
	}
	runs := make([]Status, len(extents))
	for i, e := range extents {
		runs[i].Length = e.Length
		if e.Hole {
			runs[i].Flags |= allocationHole
		}
		if e.Zero {
			runs[i].Flags |= allocationZero
		}
	}
	return runs, nil
}

func (allocation) Close() error { return nil }

// selection is the contexts that a client has selected for an export. A context's ID is its index
// plus one.
type selection struct {
	export string
	names  []string
}

// maxContexts bounds the contexts that are selected at a time. Each may need another device.
const maxContexts = 8

// metaContexts lists or selects contexts. It ignores unknown namespaces, as the protocol
// requires.
func (n *negotiation) metaContexts(ctx context.Context, option uint32, d *decoder) error {
	list := option == optListMetaContext
	if !list {
		n.selected = selection{} // even if this option fails
	}
	export := d.string()
	var queries []string
	for count := d.uint32(); count > 0 && d.err == nil; count-- {
		queries = append(queries, d.string())
	}
	if err := d.end(); err != nil {
		return err
	}
	if !n.structured {
		return fmt.Errorf("%w: metadata contexts need structured replies", ErrInvalid)
	}
	info, err := n.exports.Stat(ctx, export)
	if err != nil || info.NoStatus {
		return err
	}
	all := list && len(queries) == 0
	var names []string
	if all || slices.Contains(queries, baseAllocation) || list && slices.Contains(queries, baseNamespace) {
		names = append(names, baseAllocation)
	}
	if all {
		queries = []string{""}
	}
	if describer, ok := n.exports.(Describer); ok {
		for _, query := range queries {
			if query == "" && !all {
				continue // matches nothing
			}
			more, err := describer.Contexts(ctx, export, query, list)
			if err != nil {
				return err
			}
			names = append(names, more...)
		}
	}
	for i, name := range names {
		if slices.Contains(names[:i], name) {
			continue
		}
		id := uint32(0) // unused in a list
		if !list {
			n.selected.names = append(n.selected.names, name)
			if len(n.selected.names) > maxContexts {
				n.selected = selection{}
				return fmt.Errorf("%w: more than %d metadata contexts", ErrInvalid, maxContexts)
			}
			n.selected.export, id = export, uint32(len(n.selected.names))
		}
		n.reply(option, repMetaContext, append(binary.BigEndian.AppendUint32(nil, id), name...))
	}
	return nil
}

// describe opens the contexts that were selected for the export that has been opened.
func (s *session) describe(ctx context.Context, exports Exports, selected selection) error {
	if selected.export != s.export {
		return nil
	}
	for _, name := range selected.names {
		if name == baseAllocation {
			s.contexts = append(s.contexts, allocation{s.device})
			continue
		}
		described, err := exports.(Describer).Describe(ctx, s.device, name)
		if err != nil {
			return fmt.Errorf("metadata context %s: %w", name, err)
		}
		s.contexts = append(s.contexts, described)
	}
	return nil
}

// close closes the contexts and the device.
func (s *session) close(done bool) error {
	var errs []error
	for _, c := range s.contexts {
		errs = append(errs, c.Close())
	}
	return errors.Join(append(errs, s.device.Close(done))...)
}

// blockStatus queries each selected context for the request's range.
func (t *transmission) blockStatus(ctx context.Context, r *request) error {
	limit := MaxExtents
	if r.flags&flagReqOne != 0 {
		limit = 1
	}
	for i, c := range t.contexts {
		runs, err := c.Status(ctx, int64(r.offset), int64(r.length), limit)
		if err != nil {
			return err
		}
		runs, err = merge(runs, int64(r.length), limit)
		if err != nil {
			return err
		}
		status := binary.BigEndian.AppendUint32(nil, uint32(i+1))
		for _, run := range runs {
			status = binary.BigEndian.AppendUint32(status, uint32(run.Length))
			status = binary.BigEndian.AppendUint32(status, run.Flags)
		}
		r.status = append(r.status, status)
	}
	return nil
}

// merge builds the descriptors of a reply, joining adjacent runs with equal flags.
func merge(runs []Status, length int64, limit int) (merged []Status, err error) {
	for left := length; left > 0 && len(runs) > 0; runs = runs[1:] {
		run := runs[0]
		if run.Length <= 0 {
			return nil, fmt.Errorf("device returned an extent of %d bytes", run.Length)
		}
		run.Length = min(run.Length, left)
		left -= run.Length
		if last := len(merged) - 1; last >= 0 && merged[last].Flags == run.Flags {
			merged[last].Length += run.Length
		} else if len(merged) < limit {
			merged = append(merged, run)
		} else {
			break
		}
	}
	if len(merged) == 0 {
		return nil, errors.New("device returned no extents")
	}
	return merged, nil
}
