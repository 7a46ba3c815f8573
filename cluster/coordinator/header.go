package coordinator

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

// This file keeps plain text out of an encrypted volume that has no LUKS header yet. A volume that already has data
// stays writable, because a refusal would stop its user and protect nothing. plaintext.go reports it.
// Once a volume has its header, the gateway keeps writers from removing it (keepsHeader).

// emptinessTimeout bounds the question to the drives whether a volume is empty.
const emptinessTimeout = 3 * time.Second

// checkHeaderForOpen returns an error if req would give a writer an encrypted volume without a header.
func (cs *chunkservers) checkHeaderForOpen(ctx context.Context, req wire.Open) error {
	continues := req.Again || req.Line != 0
	if req.ReadOnly || continues {
		return nil
	}

	return cs.checkHeader(ctx, func(s *fsm.State) (fsm.Content, bool) {
		if req.Reservation == "" {
			v, _ := s.Volume(fsm.Root, req.Path) // the attachment reports a missing one
			return s.NeedsHeader(v.ID, fsm.Reservation{})
		}
		r := reservationOf(s, req)
		return s.NeedsHeader(r.Volume, r)
	})
}

// keepsHeader reports whether the gateway must protect the LUKS header from the client that req has attached.
func (cs *chunkservers) keepsHeader(held fsm.Grant, req wire.Open) (keeps bool, err error) {
	if held.Attachment.ReadOnly || !held.Volume.Encrypted {
		return false, nil
	}

	err = cs.node.ReadLocal(func(s *fsm.State) error {
		_, keeps = s.NeedsHeader(held.Volume.ID, reservationOf(s, req))
		return nil
	})
	return keeps, err
}

// reservationOf returns the reservation that req names, or the zero Reservation.
func reservationOf(s *fsm.State, req wire.Open) fsm.Reservation {
	id, _ := uuid.Parse(req.Reservation)
	r, _ := s.Reservation(fsm.Root, id)
	return r
}

// checkHeaderForReserve refuses a reservation whose disk checkHeaderForOpen would refuse, so that the user learns the
// cause before a virtual machine starts. It passes while the drives are down.
func (cs *chunkservers) checkHeaderForReserve(ctx context.Context, c fsm.Reserve) error {
	err := cs.checkHeader(ctx, func(s *fsm.State) (fsm.Content, bool) {
		r, isNew := s.PlanReserve(c)
		if !isNew {
			return fsm.Content{}, false
		}
		return s.NeedsHeader(r.Volume, r)
	})
	if errors.Is(err, wire.ErrUnavailable) {
		return nil
	}
	return err
}

// checkHeader returns an error if the head that find returns is empty, or half formatted.
func (cs *chunkservers) checkHeader(ctx context.Context, find func(*fsm.State) (head fsm.Content, needsHeader bool)) error {
	var head fsm.Content
	var needsHeader bool
	err := cs.node.ReadLocal(func(s *fsm.State) error {
		head, needsHeader = find(s)
		return nil
	})
	if err != nil || !needsHeader {
		return err
	}
	if head.Volume.Mark == fsm.Formatting {
		return head.Volume.NoHeader()
	}

	switch empty, err := cs.isEmpty(ctx, head); {
	case err != nil:
		return fmt.Errorf("%w: cannot check that %s has its LUKS header: %v", wire.ErrUnavailable, head.Volume.Path, err)
	case empty:
		return head.Volume.NoHeader()
	}
	return nil
}

// isEmpty reports whether c has no allocated block. The first chunk goes alone, because a header is there, and
// that needs only one copyset.
func (cs *chunkservers) isEmpty(ctx context.Context, c fsm.Content) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, emptinessTimeout)
	defer cancel()

	v := c.Volume
	chunks := v.Layout.Chunks(v.Size)
	for from, until := uint32(0), uint32(1); from < chunks; until = chunks {
		found, err := cs.diff(ctx, v.Range, wire.Diff{Root: v.Root, View: c.View, From: from, Until: until})
		if err != nil {
			return false, err
		}
		for range found.Chunks() {
			return false, nil
		}
		from = found.Next
	}
	return true, nil
}
