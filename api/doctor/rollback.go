package doctor

import (
	"fmt"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"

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
// directories. Only the operator knows whether the current directories still exist.
func checkRolledBack(e *Evidence, found *findings) {
	rolledBack := e.rolledBack()
	if len(rolledBack) == 0 {
		return
	}
	chunkservers := make(map[uint64]client.Chunkserver)
	for _, c := range e.Fleet.Chunkservers {
		chunkservers[c.ID] = c
	}
	behind := func(set client.Copyset, id uint64) bool {
		_, found := slices.BinarySearch(chunkservers[id].Behind, set.ID)
		return found
	}
	waiting, old, down := 0, make(map[uint64]bool), make(map[uint64]bool)
	for _, set := range e.Pool.Copysets {
		current := func(id uint64) bool {
			return !behind(set, id) && (chunkservers[id].Connected || chunkservers[id].Unheard)
		}
		if !rolledBack[set.ID] || slices.ContainsFunc(inSync(set), current) {
			continue
		}
		waiting++
		for _, m := range set.Members {
			id := m.Chunkserver
			old[id], down[id] = old[id] || behind(set, id), !chunkservers[id].Connected
		}
	}
	if waiting == 0 {
		return
	}
	var names []string
	var lost []client.Chunkserver
	for _, c := range e.Fleet.Chunkservers {
		if old[c.ID] {
			names = append(names, e.name(c))
		}
		if old[c.ID] || down[c.ID] {
			lost = append(lost, c)
		}
	}
	do := e.start(e.away(func(c client.Chunkserver) bool { return down[c.ID] })...)
	accept := to(AcceptLoss, lost...).in(Lost)
	accept.On, accept.GivesUp = nil, true
	found.add(Problem, fmt.Sprintf("%d of %d copysets %s no current replica: an older copy of the directory is in use on %s",
		waiting, len(e.Pool.Copysets), english.PluralWord(waiting, "has", "have"), strings.Join(names, ", ")),
		"I/O waits, and no replica is modified. Continuing from the copies loses the writes made since they were taken.",
		append(do, hand("restart each on its latest directory"), accept)...)
}
