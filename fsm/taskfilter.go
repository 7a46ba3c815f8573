package fsm

import (
	"bytes"
	"maps"
	"slices"
	"sort"
)

// From format 11 on, the index byStage lets a filtered list of tasks cost only the size of its page. Its
// groups are
//
//	source | user | u8 type | u8 status
//
// A task is in three of them: with both names, with only its user, and with neither. A filter selects a few
// groups, and a page merges them by the tasks' numbers.
//
// A shared source can have thousands of users. So from format 16 on, bySourceStage has the groups without a user:
//
//	source | u8 type | u8 status

func (t Task) stageEntries() []indexEntry {
	stage, n, id := string([]byte{byte(t.Type), byte(t.Stage)}), number(t.Number), string(t.UUID[:])
	return []indexEntry{
		{byStage, text(t.Source) + text(t.User) + stage, n, id},
		{byStage, text("") + text(t.User) + stage, n, id},
		{byStage, text("") + text("") + stage, n, id},
		{bySourceStage, text(t.Source) + stage, n, id},
	}
}

// entriesIn adds the entries of t in one index to entries, by their full keys.
func (t Task) entriesIn(i index, entries map[string]indexEntry) {
	for _, e := range t.stageEntries() {
		if e.index == i {
			entries[string(e.fullKey())] = e
		}
	}
}

// staged returns t with the Stage that follows from its volume.
func (s *State) staged(t Task) Task {
	if s.hasIndex(byStage) {
		t.Stage = s.withStatus(t).Status
	}
	return t
}

// restage updates the task of a clone. Commands call it after they have stored a change of v.Status.
func (s *State) restage(v Volume) {
	if v.Origin == nil {
		return
	}
	if t, ok := load[Task](s, v.Origin.Task[:]); ok {
		put(s, s.staged(t))
	}
}

// stageAllTasks builds byStage during the upgrade to format 11.
func (s *State) stageAllTasks() {
	entries := map[string]indexEntry{}
	for _, t := range all[Task](s) {
		t = s.staged(t)
		must(s.bucket(t.table()).Put(t.key(), marshal(&t, s.Format()))) // put would remove entries that do not exist yet
		t.entriesIn(byStage, entries)
	}
	s.addEntries(entries)
}

// indexTaskSources builds bySourceStage during the upgrade to format 16.
func (s *State) indexTaskSources() {
	entries := map[string]indexEntry{}
	for t := range recordsFrom[Task](s, nil) {
		t.entriesIn(bySourceStage, entries)
	}
	s.addEntries(entries)
}

// stageGroups returns the groups of an index that together hold the tasks of a filter, and their total size.
func (s *State) stageGroups(f TaskFilter) (i index, groups []string, total int) {
	i, names := byStage, text(f.Source)+text(f.User)
	if f.Source != "" && f.User == "" {
		names = text(f.Source) // in byStage, that selects the groups of each user
		if s.hasIndex(bySourceStage) {
			i = bySourceStage
		}
	}

	for group, size := range s.groups(i, names) {
		kind, status := TaskType(group[len(group)-2]), TaskStatus(group[len(group)-1])
		typeMatches := f.Type == nil || *f.Type == kind
		statusMatches := f.Status == nil || *f.Status == status
		if typeMatches && statusMatches {
			groups = append(groups, group)
			total += size
		}
	}
	return i, groups, total
}

// filteredTasks is Tasks for a filter without UUID and Destination.
func (s *State) filteredTasks(f TaskFilter, p Page) (tasks []Task, total int) {
	tasks = []Task{}
	i, groups, total := s.stageGroups(f)
	if p.Limit == 0 || p.Offset >= total {
		return tasks, total
	}

	first := sort.Search(int(s.last(counterTask)), func(candidate int) bool {
		if p.Offset == 0 {
			return true
		}

		before := 0
		for _, group := range groups {
			before += s.rank(i, group, number(uint64(candidate)))
		}
		return before >= p.Offset
	})

	ids := map[uint64][]byte{} // by number; the page is among the first entries of each group
	for _, group := range groups {
		taken := 0
		s.scan(i, group, number(uint64(first)), func(key, id []byte) bool {
			ids[fromNumber(key)] = bytes.Clone(id)
			taken++
			return taken < p.Limit
		})
	}

	for _, n := range slices.Sorted(maps.Keys(ids))[:min(p.Limit, len(ids))] {
		tasks = append(tasks, s.withStatus(indexed[Task](s, ids[n])))
	}
	return tasks, total
}
