package job

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	purpose = "localsnap run"

	// The limits of the time between two renewals.
	shortestRenewal = 3 * time.Second
	longestRenewal  = time.Minute
	// renewalRetry follows a renewal that has failed.
	renewalRetry = time.Second

	// fenceWait is how long TrySave waits for the cluster to fence the writer of a draft that has ended.
	fenceWait = 20 * time.Second
)

func (s Spec) renewalPeriod() time.Duration {
	return min(max(s.Patience/10, shortestRenewal), longestRenewal)
}

// lifetime returns the seconds for which a claim lasts without a renewal. A disk whose I/O has outlasted an outage
// still has its claim, even if the outage began just before a renewal.
func (s Spec) lifetime() uint64 {
	lifetime := s.Patience + 2*s.renewalPeriod()
	if s.background() {
		lifetime = s.ExpiresIn
	}
	return uint64((lifetime + time.Second - 1) / time.Second)
}

// A claim is the reservation of a draft or of a private copy. It expires unless it is renewed.
type claim struct {
	client.Reservation
	name string // unique; of the disk, and of a private copy

	image client.Snapshot // with which the disk begins, as far as that is known
}

func (c claim) kind() Kind {
	if c.Draft {
		return Draft
	}
	return PrivateCopy
}

func newName() string { return "run-" + strings.ToLower(rand.Text()[:16]) }

// pathOfCopy returns the path of the private copy with a name. It is in the top directory, where each user can write.
func pathOfCopy(name string) string { return "/" + name }

// call sends one request. It does not abort that when ctx ends, because only the reply tells what there is to undo.
func call[Request, Reply any](ctx context.Context, h *Holder, do func(context.Context, Request) (Reply, error), request Request) (Reply, error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), h.limit.shorten(h.Machine.Timeout))
	defer cancel()
	return do(ctx, request)
}

// tell is call for a request that returns only an error.
func tell[Request any](ctx context.Context, h *Holder, do func(context.Context, Request) error, request Request) error {
	_, err := call(ctx, h, func(ctx context.Context, r Request) (struct{}, error) { return struct{}{}, do(ctx, r) }, request)
	return err
}

// claimCopy creates a private copy of the job's image.
func (h *Holder) claimCopy(ctx context.Context, name string) (c claim, err error) {
	api, user, spec := h.Machine.API, h.Machine.User, h.spec
	host, err := os.Hostname()
	if err != nil {
		return c, err
	}

	c.name = name
	path := pathOfCopy(name)
	created, err := call(ctx, h, api.CloneVolume, client.CloneRequest{
		User: user, File: spec.Volume, Name: spec.Image, Image: spec.Image == "", Destination: path,
		ExpiresIn: spec.lifetime(), Disposable: true, Private: true, LocalWrites: spec.writesLocally(),
	})
	if err != nil {
		return c, err
	}

	request := client.CreateReservationRequest{User: user, File: path, Machine: host, Device: c.name, Purpose: purpose, Exclusive: true}
	if spec.Socket == "" { // the job's disk formats an empty copy, which the client of a socket might not encrypt
		request.Mark = client.Formatting
	}
	c.Reservation, err = call(ctx, h, api.CreateReservation, request)
	if err != nil {
		_ = tell(ctx, h, api.DeleteFile, client.DeleteFileRequest{User: user, File: path, ID: created.ID, Permanent: true}) // it expires too
		return c, err
	}

	h.identifyCopy(ctx, &c, created.UUID)
	return c, nil
}

// claimDraft begins a draft. It waits while another job has one, if the job must save.
func (h *Holder) claimDraft(ctx context.Context, name string) (c claim, err error) {
	spec := h.spec
	host, err := os.Hostname()
	if err != nil {
		return c, err
	}
	c.name = name
	request := client.BeginDraftRequest{
		User: h.Machine.User, File: spec.Volume, Name: spec.Image, Machine: host, Device: c.name, ExpiresIn: spec.lifetime(),
		Purpose: strings.TrimSpace(purpose + " " + spec.Draft.URL), LocalWrites: spec.writesLocally(),
		Fresh: spec.Draft.Fresh, Bytes: spec.Draft.Bytes, Poolset: spec.Draft.Pool, Keep: spec.Draft.Keep, With: spec.Draft.With,
	}

	limit := spec.Draft.Wait
	if spec.Saving == TrySave {
		limit = h.limit.shorten(2*fenceWait) / 2 // the other half is for a private copy
	}
	waiting, cancel := context.WithTimeout(ctx, limit)
	defer cancel()

	delays := sleep.Backoff{Min: 100 * time.Millisecond, Max: 2 * time.Second}
	for announced := false; ; {
		c.Reservation, err = h.beginDraft(ctx, request)
		if err == nil {
			h.identifyDraft(ctx, &c)
		}
		if !client.Refused(err, client.Occupied) {
			return c, err
		}

		if other := h.otherDraft(ctx); other != nil && spec.Saving == TrySave {
			return c, fmt.Errorf("a job on %s has the draft of %s", other.Machine, spec.Volume)
		} else if other != nil && !announced {
			h.Note(fmt.Sprintf("waiting up to %v for the job on %s that has the draft of %s", limit, other.Machine, spec.Volume))
			announced = true
		}
		if sleep.For(waiting, delays.Next()) != nil {
			return c, cmp.Or(context.Cause(ctx), fmt.Errorf("got no draft within %v: %w", limit.Round(time.Millisecond), err))
		}
	}
}

// otherDraft returns the current draft of the job's volume, or nil if there is none or the query fails.
func (h *Holder) otherDraft(ctx context.Context) *client.Reservation {
	reply, _ := call(ctx, h, h.Machine.API.ListFile, client.ListFileRequest{User: h.Machine.User, File: h.spec.Volume})
	if len(reply.FileInfos) != 1 || reply.FileInfos[0].Image == nil {
		return nil
	}
	return reply.FileInfos[0].Image.Draft
}

// renew keeps a claim alive until ctx ends. It names the reservation, so it cannot revive a claim that has ended.
func (h *Holder) renew(ctx context.Context, c claim) {
	request := client.RenewReservationRequest{User: h.Machine.User, UUID: c.UUID, ExpiresIn: h.spec.lifetime()}
	period := h.spec.renewalPeriod()

	for pause := period; sleep.For(ctx, pause) == nil; {
		attempt, cancel := context.WithTimeout(ctx, period)
		err := h.Machine.API.RenewReservation(attempt, request)
		cancel()

		switch {
		case err == nil:
			pause = period
		case client.Refused(err, client.NotSupported): // a user has made the copy an ordinary clone
			return
		case client.Refused(err, client.NotExist) && !h.ending.Load():
			h.Note(fmt.Sprintf("the %s of %s has expired or was discarded, so its I/O fails", c.kind(), h.spec.Volume))
			return
		default:
			pause = renewalRetry
		}
	}
}

// release ends a claim. The cluster then discards a draft, or deletes a private copy.
func (h *Holder) release(ctx context.Context, c claim) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), h.Machine.Timeout)
	defer cancel()

	if err := h.Machine.API.DeleteReservation(ctx, client.DeleteReservationRequest{User: h.Machine.User, UUID: c.UUID}); err != nil {
		h.Note(fmt.Sprintf("the %s of %s stays until it expires: %v", c.kind(), h.spec.Volume, err))
	}
}
