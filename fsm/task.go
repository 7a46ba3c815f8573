package fsm

import (
	"cmp"

	"github.com/google/uuid"
	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Task is the record of a clone or recover.
type Task struct {
	UUID         uuid.UUID
	Number       uint64 // orders the tasks in lists
	User         string
	Type         TaskType
	Source       string // the snapshot's UUID, or the path of a volume
	FromSnapshot bool   // whether Source is a snapshot
	Destination  string // path of the volume; after a rename, the new one
	Volume       chunk.VolumeID
	Time         uint64 // creation time in microseconds since the epoch
	Lazy         bool
	Undo         string     `json:",omitempty"` // name of the snapshot that holds the content before the rollback
	Stage        TaskStatus `json:",omitempty"` // the stored copy of Status, from format 11 on; see taskfilter.go

	Status   TaskStatus `json:"-"` // derived from the volume; set by queries
	Progress int        `json:"-"` // percent; set by queries

	Warning string `json:"-"` // only in the value of a repeated Clone
}

func (t Task) table() string { return "tasks" }

func (t Task) key() []byte { return t.UUID[:] }

func (t Task) entries() []indexEntry {
	n, id := number(t.Number), string(t.UUID[:])
	return append([]indexEntry{
		{byNumber, "", n, id},
		{byUser, text(t.User), n, id},
		{byDestination, text(t.Destination), n, id},
	}, t.stageEntries()...)
}

// TaskType is the type of a task in the API.
type TaskType uint8

const (
	TaskClone   TaskType = 0
	TaskRecover TaskType = 1
)

// TaskStatus is the status of a task in the API. The API defines more values, which never occur.
type TaskStatus uint8

const (
	TaskDone          TaskStatus = 0
	TaskCloning       TaskStatus = 1
	TaskMetaInstalled TaskStatus = 7 // a lazy clone, usable, not flattened
)

// CleanTask removes the record of a finished task.
type CleanTask struct {
	User string
	UUID uuid.UUID
}

// TaskFilter selects tasks. Zero fields match all.
type TaskFilter struct {
	User        string
	UUID        uuid.UUID
	Source      string
	Destination string
	Status      *TaskStatus
	Type        *TaskType
}

// Task returns a task. It must belong to user.
func (s *State) Task(user string, id uuid.UUID) (Task, error) {
	if err := checkUser(user); err != nil {
		return Task{}, err
	}
	t, ok := load[Task](s, id[:])
	switch {
	case !ok:
		return t, refuse(NotExist, "task %s does not exist", id)
	case !owns(user, t.User):
		return t, refuse(NotOwner, "task %s does not belong to %s", id, user)
	}
	return s.withStatus(t), nil
}

// Tasks returns the tasks that match, oldest first, and their total number.
func (s *State) Tasks(f TaskFilter, p Page) (tasks []Task, total int, err error) {
	err = cmp.Or(checkGiven(f.User, checkUser), checkGiven(f.Source, checkSource), checkGiven(f.Destination, checkPath))
	if err != nil {
		return nil, 0, err
	}
	tasks, total = s.tasks(f, p)
	return tasks, total, nil
}

func (s *State) tasks(f TaskFilter, p Page) (tasks []Task, total int) {
	get := func(id []byte) Task {
		t := indexed[Task](s, id)
		return s.withStatus(t)
	}
	index, group, match := byNumber, "", f.match
	switch {
	case f.UUID != uuid.Nil:
		t, err := s.Task(Root, f.UUID)
		if err != nil || !f.match(&t) {
			return []Task{}, 0
		}
		return single(t, p), 1
	case f.Destination != "":
		index, group = byDestination, text(f.Destination)
	case f != TaskFilter{User: f.User} && s.hasIndex(byStage):
		return s.filteredTasks(f, p)
	case f.User != "":
		index, group = byUser, text(f.User)
	}
	if f == (TaskFilter{User: f.User}) || f == (TaskFilter{Destination: f.Destination}) {
		match = nil // the index group is already exact
	}
	return page(s, index, group, p, get, match)
}

// checkSource validates the source of a task: a snapshot UUID or a volume path.
func checkSource(source string) error {
	if _, err := uuid.Parse(source); err == nil {
		return nil
	}
	return checkPath(source)
}

func (f TaskFilter) match(t *Task) bool {
	return (f.User == "" || f.User == t.User) &&
		(f.Source == "" || f.Source == t.Source) &&
		(f.Destination == "" || f.Destination == t.Destination) &&
		(f.Status == nil || *f.Status == t.Status) &&
		(f.Type == nil || *f.Type == t.Type)
}

// withStatus returns t with the Status and Progress that follow from its volume.
func (s *State) withStatus(t Task) Task {
	t.Status, t.Progress = TaskDone, 100
	v, ok := load[Volume](s, Volume{ID: t.Volume}.key())
	if !ok || t.Type != TaskClone || v.Trash != nil {
		return t
	}
	switch v.Status() {
	case VolumeFlattening:
		t.Status, t.Progress = TaskCloning, 5+v.Progress*9/10
	case VolumeUnflattened:
		t.Status, t.Progress = TaskMetaInstalled, 5
	}
	return t
}

// record stores a new task. It replaces an earlier task with the same type and destination, because
// clients could not distinguish the two.
func (s *State) record(t Task) Task {
	s.dropTasks(t.Destination, t.Volume)
	for _, old := range s.tasksAt(t.Destination) {
		if old.Type == t.Type {
			remove(s, old)
		}
	}
	t.Number = s.next(counterTask)
	t = s.staged(t)
	put(s, t)
	return s.withStatus(t)
}

// tasksAt returns the tasks of a destination.
func (s *State) tasksAt(path string) []Task {
	var tasks []Task
	for _, id := range s.uuids(byDestination, text(path)) {
		t := indexed[Task](s, id[:])
		tasks = append(tasks, t)
	}
	return tasks
}

// dropTasks removes the tasks of volumes that had path before the volume now.
func (s *State) dropTasks(path string, now chunk.VolumeID) {
	for _, t := range s.tasksAt(path) {
		if t.Volume != now {
			remove(s, t)
		}
	}
}

// takeUnfinished removes and returns the task of an unflattened clone, or returns nil for any other
// volume. The record exists, because CleanTask rejects unfinished tasks.
func (s *State) takeUnfinished(v Volume) *Task {
	if v.Status() == VolumeDone {
		return nil
	}
	t, _ := load[Task](s, v.Origin.Task[:])
	remove(s, t)
	return &t
}

func (c CleanTask) apply(s *State) (any, error) {
	t, err := s.Task(c.User, c.UUID)
	if err != nil {
		return nil, err
	}
	if t.Status != TaskDone {
		return nil, refuse(TaskRunning, "task %s is not finished", c.UUID)
	}
	remove(s, t)
	return nil, nil
}
