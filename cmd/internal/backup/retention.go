package backup

import (
	"slices"
	"time"
)

// Nothing that a user does with clones and shares may cost a backup. A retention policy therefore never counts a
// base (base.go). Some other backups may also exist only because of clones:
//
//   - Each run saves a deleted volume again, for as long as its clones defer the deletion.
//   - Versions before 0.10.0 did not mark their bases. Two signs give one away: a catalog names it, or it was
//     uploaded after a backup with a later time, since a run saves a volume before its bases.
//
// Prune applies the policy with and without these backups, and keeps all results. It tries each sign separately,
// because either can be wrong: a catalog forgets a base, and a copy of a repository can have new upload times.

// selectRetained returns the backups that the policy selects or a catalog needs, the misdated ones, and those that
// the options do not cover. It completes their sets, adds their image bases, and omits expired backups.
func (p *policy) selectRetained(intact func(Backup) bool) map[*entry]bool {
	selected := make(map[*entry]bool)
	filters := []func(Backup) bool{func(Backup) bool { return true }, intact, p.restorable(intact)}
	for _, volume := range p.manifests.volumes {
		for _, history := range p.histories(volume) {
			p.selectMinimum(history, selected)
			for _, eligible := range filters {
				p.selectByKeep(p.candidates(history, eligible), selected)
			}
		}
		selectOvertakers(volume, selected)

		for _, eligible := range filters {
			if all := p.candidates(volume, eligible); len(all) > 0 {
				selected[all[0]] = true // the volume's last backup, even if that is a base
			}
		}
		for _, e := range volume {
			selected[e] = selected[e] || p.claims.keeps(e)
		}
	}

	retained := p.withSets(selected)
	for _, volume := range p.manifests.volumes {
		retainImageBases(volume, retained)
	}
	return retained
}

// histories returns the subsets of a volume's backups to which the policy is applied, each oldest first.
func (p *policy) histories(volume []*entry) [][]*entry {
	all := without(volume, func(e *entry) bool { return e.IsBase() })
	live := without(all, func(e *entry) bool { return e.afterDeletion() })

	late := lateUploads(volume)
	inOrder := without(live, func(e *entry) bool { return late[e] != nil })
	unnamed := without(live, func(e *entry) bool { return e.kind != ordinaryKind && p.claims.manifests[e.object.Name] })
	return [][]*entry{all, inOrder, unnamed}
}

func without(entries []*entry, omit func(*entry) bool) []*entry {
	return slices.DeleteFunc(slices.Clone(entries), omit)
}

// candidates returns the eligible backups of a history that the job owns and that are dated correctly, newest first.
func (p *policy) candidates(history []*entry, eligible func(Backup) bool) (found []*entry) {
	for _, e := range slices.Backward(history) {
		if !e.misdated && !p.foreign[e] && eligible(e.Backup) {
			found = append(found, e)
		}
	}
	return found
}

// selectByKeep selects the newest of some candidates, and those that Keep retains.
func (p *policy) selectByKeep(candidates []*entry, selected map[*entry]bool) {
	if len(candidates) == 0 || p.Keep == nil {
		return
	}

	times := make([]time.Time, len(candidates))
	for i, e := range candidates {
		times[i] = e.Time
	}
	for i, keep := range p.Keep(times) {
		if keep || i == 0 {
			selected[candidates[i]] = true
		}
	}
}

// lateUploads finds the backups without a kind that were not uploaded before all backups with later times. It maps
// each to its overtaker, which is the first upload among those later backups. Equal upload times count, because S3
// reports whole seconds.
func lateUploads(volume []*entry) map[*entry]*entry {
	overtakers := make(map[*entry]*entry)
	var first *entry
	for _, e := range slices.Backward(volume) {
		switch {
		case e.misdated, e.IsBase():
		case first == nil || e.object.Time.Before(first.object.Time):
			first = e
		case e.kind != ordinaryKind:
			overtakers[e] = first
		}
	}
	return overtakers
}

// selectOvertakers keeps the evidence that a selected backup may be a base. Without its overtaker, the next prune would
// take that backup for an ordinary one, and delete the backup that it displaces.
func selectOvertakers(volume []*entry, selected map[*entry]bool) {
	evident := lateUploads(without(volume, func(e *entry) bool { return !selected[e] }))
	for e, overtaker := range lateUploads(volume) {
		if selected[e] && evident[e] == nil {
			selected[overtaker] = true
		}
	}
}
