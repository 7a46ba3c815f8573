package transfer

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/client"
)

// A restore gives each snapshot the share that the source's snapshot of the same time has. A name could stand for
// other content here. An update ends shares before it writes, so that a failing update keeps no former guest.
// It adds shares once their snapshots exist.
//
// The owner may have ended a share since the backup. A standby site learns of that with its next update, but a
// single restore does not. So that one only lists the shares, unless it has the option Shares.

// A shareEntry names the guests of a base.
type shareEntry struct {
	Time time.Time
	With entries[string] `json:",omitempty"`
	All  bool            `json:",omitempty"`

	// See client.Snapshot. Version 0.13.0 ignores these, so that later images inherit all guests.
	LimitsHeirs bool            `json:",omitempty"`
	Heirs       entries[string] `json:",omitempty"`
}

func shareOf(s client.Snapshot) shareEntry {
	return shareEntry{Time: micros(s.Time), With: s.SharedWith, All: s.SharedWithAll, LimitsHeirs: s.LimitsHeirs, Heirs: s.Heirs}
}

// shareAt returns the share of the base with a time. It is zero if there is none.
func (v volumeEntry) shareAt(t time.Time) shareEntry {
	for _, share := range v.Shares {
		if share.Time.Equal(t) {
			return share
		}
	}
	return shareEntry{}
}

func (e shareEntry) exists() bool { return e.All || len(e.With) > 0 }

// maxUnshared bounds volumeEntry.Unshared. A standby site that misses more ends of shares keeps the older snapshots.
const maxUnshared = 256

// unsharedSince returns v.Unshared, given the volume's entry in the previous catalog, and the times of the images
// that were backed up since.
func (v volumeEntry) unsharedSince(previous volumeEntry, images []time.Time) []time.Time {
	times := slices.Clone(previous.Unshared)
	for _, share := range previous.Shares {
		times = append(times, share.Time)
	}
	if v.Image != nil { // Published also has the former bases that version 0.10.0 did not retire
		times = slices.Concat(userTimes(previous.Published), times, userTimes(previous.Bases), images)
	}

	var unshared []time.Time
	for _, t := range slices.Backward(times) {
		inUse := v.shareAt(t).exists() || v.isImage(t)
		if !inUse && len(unshared) < maxUnshared && !slices.ContainsFunc(unshared, t.Equal) {
			unshared = append(unshared, t)
		}
	}
	slices.Reverse(unshared)
	return unshared
}

// userTimes returns the times of the user snapshots among some bases.
func userTimes(bases []baseEntry) (times []time.Time) {
	for _, base := range bases {
		if !base.System {
			times = append(times, base.Time)
		}
	}
	return times
}

// retired reports whether the snapshot of a time was once shared or a backed-up image, and is no longer a base.
// A standby site deletes its copy, or it would gain an image with each refresh.
func (v volumeEntry) retired(t time.Time) bool {
	return !v.hasBase(t) && slices.ContainsFunc(v.Unshared, t.Equal)
}

// shareable returns the user snapshots of a list.
func shareable(snapshots []client.Snapshot) []client.Snapshot {
	return slices.DeleteFunc(slices.Clone(snapshots), func(s client.Snapshot) bool { return s.MadeBy != client.ByUser })
}

// without returns the users that are not among others.
func without(users, others []string) []string {
	return slices.DeleteFunc(slices.Clone(users), func(user string) bool { return slices.Contains(others, user) })
}

// endShares removes the guests of f's snapshots that its source v does not have.
func (job *clusterRestore) endShares(ctx context.Context, v volumeEntry, f client.FileInfo) error {
	if !f.HasShares || job.rewinds() {
		return nil
	}
	have, err := job.snapshots(ctx, f.File)
	if err != nil {
		return err
	}

	for _, s := range have {
		if v.awaitsGuests(s) {
			continue
		}
		want := v.shareAt(micros(s.Time))
		former := without(s.SharedWith, want.With) // empty for a share with all, which the request then ends
		tooWide := s.SharedWithAll || len(former) > 0
		if want.All || !tooWide {
			continue
		}
		if err := send(ctx, job.Cluster, job.API.UnshareSnapshot, client.UnshareSnapshotRequest{User: job.User, UUID: s.UUID, With: former}); err != nil {
			return fmt.Errorf("end the share of its snapshot %s: %w", s.Name, err)
		}
	}
	return nil
}

// restoreShares gives the volume the shares of its source, as far as the options allow.
func (r *volumeRestore) restoreShares(ctx context.Context) error {
	if err := r.endShares(ctx, r.entry, r.file); err != nil {
		return err
	}
	return r.addShares(ctx)
}

// completeShares is addShares for a volume that is in service. The user can thus review the shares that a restore has
// listed, and then repeat it with the option Shares. The guests of one owner are not those of another.
func (r *volumeRestore) completeShares(ctx context.Context) error {
	if r.Follow || r.file.User != r.entry.Owner || r.file.Deleting {
		return nil
	}
	return r.addShares(ctx)
}

// addShares adds or lists the guests that the volume's snapshots lack. A restore to an earlier time does neither.
func (r *volumeRestore) addShares(ctx context.Context) error {
	if len(r.entry.Shares) == 0 || r.rewinds() {
		return nil
	}
	have, err := r.snapshots(ctx, r.file.File)
	if err != nil {
		return err
	}

	have = shareable(have)
	slices.Reverse(have) // jobs get the later of two snapshots with the same time
	for _, want := range r.entry.Shares {
		i := slices.IndexFunc(have, func(s client.Snapshot) bool { return micros(s.Time).Equal(want.Time) })
		if i < 0 {
			r.noteOnce("its shared snapshot of " + timeText(want.Time) + " is missing")
			continue
		}
		if err := r.addShare(ctx, have[i], want); err != nil {
			return fmt.Errorf("share its snapshot %s: %w", have[i].Name, err)
		}
	}
	return nil
}

// addShare gives s the guests that it lacks, or only lists them. The restore continues without them if the cluster or
// the token cannot share.
func (r *volumeRestore) addShare(ctx context.Context, s client.Snapshot, want shareEntry) error {
	lacking := without(want.With, s.SharedWith)
	hasGuests := s.SharedWithAll || !want.All && len(lacking) == 0
	hasHeirs := s.LimitsHeirs == want.LimitsHeirs && slices.Equal(s.Heirs, want.Heirs)
	switch inService := stateOf(r.file) != client.Standby; {
	case hasGuests && (hasHeirs || inService):
		return nil
	case !r.Shares && !r.Follow && !hasGuests:
		r.listShare(s, lacking, want.All)
		return nil
	case !hasHeirs && !inService:
		lacking = want.With // naming a guest also makes it an heir
	}

	request := client.ShareSnapshotRequest{User: r.User, UUID: s.UUID, With: lacking, All: want.All, LimitsHeirs: want.LimitsHeirs, Heirs: want.Heirs}
	err := send(ctx, r.Cluster, r.API.ShareSnapshot, request)
	if client.Refused(err, client.InvalidArgument) && slices.ContainsFunc(lacking, isPattern) {
		r.noteOnce(fmt.Sprintf("its snapshot %s is not shared with the names that end in *, because this cluster has no such user", s.Name))
		request.With = slices.DeleteFunc(slices.Clone(lacking), isPattern)
		if len(request.With) == 0 {
			return nil
		}
		err = send(ctx, r.Cluster, r.API.ShareSnapshot, request)
	}

	switch {
	case client.Refused(err, client.NotSupported), client.Refused(err, client.InvalidUser):
		r.noteOnce(fmt.Sprintf("its snapshot %s is not shared: %v", s.Name, err))
		return nil
	case err == nil && !r.Follow && !hasGuests:
		r.noteOnce(fmt.Sprintf("its snapshot %s is shared again", s.Name))
	}
	return err
}

// listShare reports the guests that the restore does not give to s.
func (r *volumeRestore) listShare(s client.Snapshot, guests []string, all bool) {
	text := strings.Join(guests, ", ")
	if all {
		text = "all users"
	}
	r.noteOnce(fmt.Sprintf("its snapshot %s was shared with %s", s.Name, text))
	r.lacksShares = true
}
