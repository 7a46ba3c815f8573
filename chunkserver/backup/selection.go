package backup

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/backup/place"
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
}

// selectBackups applies the options to all backups, given the damage that a survey has found.
func (p *pruner) selectBackups(ctx context.Context, known *survey, now time.Time) (*selection, error) {
	s := &selection{lists: make(listSet), surplusLists: make(listSet), seen: make(manifestSet), remaining: make(manifestSet)}
	var unreadable manifests
	err := p.r.eachBatch(ctx, func(batch *manifests) {
		if batch.err() != nil {
			unreadable.volumes = append(unreadable.volumes, slices.DeleteFunc(batch.entries(), func(e *entry) bool { return e.err == nil }))
			return
		}
		o := &policy{PruneOptions: p.PruneOptions, manifests: batch, now: now}
		o.findForeign()
		o.findExpired(p.deletions, now, p.r.log)
		s.add(o, known)
	})
	if err != nil {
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
			s.surplus = append(s.surplus, surplus{e.Volume, e.String(), e.object.Name, p.expired[e]})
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
	now       time.Time       // by the backend's clock
	foreign   map[*entry]bool // not of the Job
	expired   map[*entry]bool
}

// covers reports whether the options allow deleting a backup.
func (p *policy) covers(e *entry) bool {
	return !p.foreign[e] && (p.Volume == "" || e.Volume == p.Volume)
}

// selectRetained returns the misdated backups, those that the options do not cover, and those that the
// policy selects from all correctly dated backups, from the intact ones among them, or from those that
// can be restored with their group. It completes their sets, and omits expired backups.
func (p *policy) selectRetained(intact func(Backup) bool) map[*entry]bool {
	selected := p.minimum()
	for _, eligible := range []func(Backup) bool{func(Backup) bool { return true }, intact, p.restorable(intact)} {
		for _, volume := range p.manifests.volumes {
			var candidates []*entry
			var times []time.Time
			for _, e := range slices.Backward(volume) {
				if !e.misdated && !p.foreign[e] && eligible(e.Backup) {
					candidates, times = append(candidates, e), append(times, e.Time)
				}
			}
			if len(candidates) == 0 || p.Keep == nil {
				continue
			}
			for i, keep := range p.Keep(times) {
				selected[candidates[i]] = selected[candidates[i]] || keep || i == 0
			}
		}
	}
	return p.withSets(selected)
}
