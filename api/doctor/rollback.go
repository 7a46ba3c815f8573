package doctor

import (
	"slices"

	"github.com/localsnap/localsnap/api/client"
)

// rolledBack returns the copysets in which a chunkserver runs on an older copy of its replica.
func (e *Evidence) rolledBack() map[uint64]bool {
	copysets := make(map[uint64]bool)
	for _, c := range e.Fleet.Chunkservers {
		for _, id := range c.Behind {
			copysets[id] = true
		}
	}
	return copysets
}

// checkRolledBack reports the copysets that wait because chunkservers run on older copies of their
// directories, or have lost journal records. Only the operator knows whether the current replicas still exist.
func checkRolledBack(e *examination) {
	rolledBack := e.rolledBack()
	if len(rolledBack) == 0 {
		return
	}
	behind := func(set client.Copyset, id uint64) bool {
		_, found := slices.BinarySearch(e.chunkservers[id].Behind, set.ID)
		return found
	}
	var waiting group
	conclusive := false // all members of some copyset have reported that they lack writes
	old, down := make(map[uint64]bool), make(map[uint64]bool)
	for _, set := range e.Pool.Copysets {
		current := func(id uint64) bool { return !behind(set, id) && e.up(id) }
		if !rolledBack[set.ID] || slices.ContainsFunc(inSync(set), current) {
			continue
		}
		waiting.add(set)
		unheard := func(m client.CopysetMember) bool { return !e.up(m.Chunkserver) }
		conclusive = conclusive || !slices.ContainsFunc(set.Members, unheard)
		for _, m := range set.Members {
			id := m.Chunkserver
			old[id], down[id] = old[id] || behind(set, id), !e.chunkservers[id].Connected
		}
	}
	if waiting.copysets == 0 {
		return
	}
	outdated := e.filter(func(c client.Chunkserver) bool { return old[c.ID] })
	lost := e.filter(func(c client.Chunkserver) bool { return old[c.ID] || down[c.ID] })
	do := e.start(e.away(func(c client.Chunkserver) bool { return down[c.ID] })...)
	f := Finding{
		Key: key("rolled-back", ""), Severity: Problem, Title: "drives run on older copies of their directories",
		What: e.share(waiting) + " has no current replica: an older copy of the directory is in use on " + e.names(outdated),
		Why: "I/O waits and no replica is modified, because continuing from the copies loses the writes made since they were taken. " +
			"A drive that has lost flushed writes in a power failure looks like such a copy.",
		Actions: append(slices.Clip(do), hand("restart each on its latest directory, if there is one"), giveUp(AcceptLoss, lost...)),
	}
	if !slices.ContainsFunc(outdated, func(c client.Chunkserver) bool { return c.Gaps == 0 }) {
		f.Title = "drives have lost journal records that no running drive has"
		f.What = e.share(waiting) + " has no current replica: journal records are lost on " + e.names(outdated)
		f.Why = "I/O waits and no replica is modified, because continuing loses the writes in those records. Blocks that they overwrote stay unreadable."
		f.Actions = append(slices.Clip(do), giveUp(AcceptLoss, lost...))
	}
	if conclusive {
		e.add(f).quietFor(firm)
		return
	}
	e.add(f).waitFor(firm, e.share(waiting)+" waits for a current replica on "+e.names(outdated),
		"Drives compare their replicas after a crash, so waiting is enough for now.")
}
