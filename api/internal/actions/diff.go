package actions

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/apierror"
	"github.com/localsnap/localsnap/api/internal/measure"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/bytesize"
	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	// maxRanges limits the ranges in one page.
	maxRanges = 10_000
	// pageTime is the time after which a page is returned with the ranges found so far.
	pageTime = time.Second
)

// getChangedRanges selects its target by UUID, or else File and Name, or else File.
func getChangedRanges(p *params) operation {
	d := diff{
		user: p.required("User"), file: p.optional("File"), name: p.optional("Name"), id: p.uuid("UUID"), base: p.optional("Base"),
		from: p.number("Offset", math.MaxInt64, 0), length: p.number("Length", math.MaxInt64, math.MaxInt64),
	}
	if d.id == uuid.Nil {
		p.required("File")
	}
	if d.length == 0 {
		d.length = math.MaxInt64
	}
	return d.page
}

// diff holds the parameters of GetChangedRanges.
type diff struct {
	user, file, name string
	id               uuid.UUID
	base             string
	from, length     uint64
}

// compared is the target (now) and base (then) of a diff. Without a base, then.View is nil.
type compared struct{ now, then fsm.Content }

func (c compared) same(since compared) bool {
	return c.now.Same(since.now) && (c.then.View == nil || c.then.Same(since.then))
}

// find looks up the target and the base.
func (d diff) find(s *fsm.State) (c compared, err error) {
	if d.id != uuid.Nil {
		c.now, err = s.ContentOfTarget(d.user, d.id, d.file)
	} else {
		c.now, err = s.ContentOf(d.user, d.file, d.name)
	}
	if err != nil || d.base == "" {
		return c, err
	}
	if id, ok := parseUUID(d.base); ok {
		c.then, err = s.ContentByUUID(d.user, id, "")
	} else {
		c.then, err = s.ContentOf(d.user, c.now.Volume.Path, d.base)
	}
	if err == nil && c.then.Volume.Root != c.now.Volume.Root {
		err = apierror.New(client.NotSupported, "%s and %s are not related by cloning and cannot be compared: omit Base to get all allocated ranges", c.then.Volume.Path, c.now.Volume.Path)
	}
	return c, err
}

// page queries the chunkservers for one page. It starts over if the target or base changed in the
// meantime, because the chunkservers may have purged the blocks of a deleted view.
func (d diff) page(ctx context.Context, m Metadata) (answer reply, err error) {
	find := func() (c compared, err error) {
		err = m.Read(ctx, func(s *fsm.State) (err error) {
			c, err = d.find(s)
			return err
		})
		return c, err
	}
	before, err := find()
	for err == nil {
		found := &client.ChangedRangesReply{
			UUID: given(before.now.Snapshot), Base: given(before.then.Snapshot), FileLength: before.now.Volume.Size, Ranges: []client.Range{},
		}
		if err := d.fill(ctx, m, before, found); err != nil {
			return nil, err
		}
		var after compared
		if after, err = find(); err == nil && after.same(before) {
			return found, nil
		}
		before = after
	}
	return nil, err
}

// fill appends ranges to page until it is full, pageTime has passed or the diff is complete.
func (d diff) fill(ctx context.Context, m Metadata, c compared, page *client.ChangedRangesReply) error {
	began, layout := time.Now(), c.now.Volume.Layout
	end := min(c.now.Volume.Size, d.from+d.length)
	if c.then.PredatesLoss && d.from < end { // the caller's copy of the base may differ anywhere
		page.Ranges = appendRange(page.Ranges, d.from, end-d.from)
		return nil
	}
	for at := d.from; at < end; {
		if at > d.from && time.Since(began) > pageTime {
			page.Next = at
			return nil
		}
		first, until := layout.Span(at, end)
		found, err := m.Diff(ctx, c.now.Volume.Root, c.now.View, c.then.View, first, until)
		if errors.Is(err, chunk.ErrDamaged) {
			return fmt.Errorf("%w: %w", refuseUnreadable(ctx, m, c.now), err)
		} else if err != nil {
			return err
		}
		_, reach := found.Reach(layout)
		reach = min(reach, end)
		for off, n := range found.Ranges(layout, at) {
			if off >= reach {
				break
			}
			if len(page.Ranges) == maxRanges {
				page.Next = off
				return nil
			}
			page.Ranges = appendRange(page.Ranges, off, min(n, reach-off))
		}
		at = reach
	}
	return nil
}

// appendRange appends a range, merging it with the last one if they are adjacent.
func appendRange(to []client.Range, off, n uint64) []client.Range {
	if last := len(to) - 1; last >= 0 && to[last].Offset+to[last].Length == off {
		to[last].Length += n
		return to
	}
	return append(to, client.Range{Offset: off, Length: n})
}

// reportTime is how long a drive normally takes to report the unreadable data that it has found.
const reportTime = 6 * time.Second

// refuseUnreadable returns the error for a request that has met unreadable data in some content. It names
// the first such range. If the request itself has found the damage, that takes a wait for the drives' report.
func refuseUnreadable(ctx context.Context, m Metadata, in fsm.Content) *client.Error {
	reads := func(v fsm.Volume) bool {
		view := in.View
		for view != nil && view.Volume() != v.ID {
			view = view.Parent()
		}
		return view != nil
	}
	var ranges []client.UnreadableRange
	ctx, cancel := context.WithTimeout(ctx, reportTime)
	defer cancel()
	_ = sleep.Until(ctx, reportTime/20, func() (bool, error) { // after an error, the message only lacks the range
		presences, err := m.Presences()
		if err != nil {
			return false, err
		}
		err = m.ReadLocal(func(s *fsm.State) error {
			ranges, _ = measure.NewCluster(s, presences).Unreadable(reads)
			return nil
		})
		return len(ranges) > 0, err
	})
	where := ""
	if len(ranges) > 0 {
		where = fmt.Sprintf(" (%s at offset %d)", bytesize.About(ranges[0].Length), ranges[0].Offset)
	}
	return apierror.New(client.InvalidStatus, "%s has unreadable data%s, because its index is corrupt on all replicas: run localsnap doctor", in.Volume.Path, where)
}
