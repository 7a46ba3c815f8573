package backup

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/backup/place"
)

// A selection is the outcome of a prune's options for the entire repository. It holds no manifest of an
// ordinary backup. Each backup that it has seen is either in surplus or has its block lists in lists.
type selection struct {
	retained int      // number of retained backups
	lists    listSet  // their block lists
	damaged  []Backup // those that the survey affects
	misdated []*entry

	surplus      []surplus // the other backups, sorted by volume and time
	surplusLists listSet

	covered bool // the options allow deleting some backup
	strays  []place.Object
	renamed []Backup // the strays that are manifests

	seen      manifestSet // all manifests, including the renamed ones
	remaining manifestSet // those that the prune does not delete
}

// surplus identifies a backup that the policy does not retain.
type surplus struct {
	volume  string
	name    string // as VOLUME@TIME
	object  string
	expired bool
	kind    kind
}

// selectBackups applies the options to all backups, given the damage that a survey has found.
func (p *pruner) selectBackups(ctx context.Context, known *survey, now time.Time) (*selection, error) {
	s := &selection{lists: make(listSet), surplusLists: make(listSet), seen: make(manifestSet), remaining: make(manifestSet)}
	var unreadable manifests
	var catalogErr error
	err := p.r.eachBatch(ctx, func(batch *manifests) {
		if batch.err() != nil {
			unreadable.volumes = append(unreadable.volumes, slices.DeleteFunc(batch.entries(), func(e *entry) bool { return e.err == nil }))
			return
		}
		if catalogErr == nil {
			catalogErr = p.claims.addCatalogsOf(ctx, p.r, batch)
		}
		o := &policy{PruneOptions: p.PruneOptions, manifests: batch, claims: p.claims, now: now}
		o.findForeign()
		o.findExpired(p.deletions, now, p.r.log)
		s.add(o, known)
	})
	if err := cmp.Or(err, catalogErr); err != nil {
		return nil, err
	}
	if err := unreadable.err(); err != nil {
		return nil, fmt.Errorf("nothing was pruned: %w", err)
	}

	if s.renamed, err = p.r.readStrays(ctx, s.strays); err != nil {
		return nil, err
	}
	for _, b := range s.renamed {
		s.seen.add(p.r.object(backups, b))
		s.remaining.add(p.r.object(backups, b))
	}
	if err := p.checkListing(ctx, s.seen); err != nil {
		return nil, fmt.Errorf("nothing was pruned: %w", err)
	}

	slices.SortStableFunc(s.surplus, func(a, b surplus) int { return cmp.Compare(a.volume, b.volume) })
	return s, nil
}

// add applies a policy to its batch.
func (s *selection) add(p *policy, known *survey) {
	retained := p.selectRetained(func(b Backup) bool { return !known.affects(b) })
	s.strays = append(s.strays, p.manifests.strays...)
	for _, e := range slices.Concat(p.manifests.volumes...) {
		s.seen.add(e.object.Name)
		s.covered = s.covered || p.covers(e)
		if e.misdated {
			s.misdated = append(s.misdated, e)
		}
		if !retained[e] {
			s.surplus = append(s.surplus, surplus{e.Volume, e.String(), e.object.Name, p.expired[e], e.kind})
			s.surplusLists.add(e.Backup)
			continue
		}
		s.retained++
		s.lists.add(e.Backup)
		s.remaining.add(e.object.Name)
		if known.affects(e.Backup) {
			s.damaged = append(s.damaged, e.Backup)
		}
	}
}

// A policy applies a prune's options to one batch of manifests.
type policy struct {
	PruneOptions
	manifests *manifests
	claims    *claims
	now       time.Time       // by the backend's clock
	foreign   map[*entry]bool // not of the Job
	expired   map[*entry]bool
}

// covers reports whether the options allow deleting a backup.
func (p *policy) covers(e *entry) bool {
	return !p.foreign[e] && (p.Volume == "" || e.Volume == p.Volume)
}
