package integration

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/api/client"
)

// A curveReply has the fields of all replies of Curve's API.
type curveReply struct {
	client.Reply
	UUID      string
	RefStatus int
	FileInfos []client.FileInfo
	Snapshots []client.Snapshot
	TaskInfos []client.TaskInfo

	key string // the idempotency key that the balancer has added
}

// A pastChange is a request whose late copy can still arrive.
type pastChange struct {
	query string
	reply curveReply
}

// curveState describes the objects of one user: a volume, its snapshot, and a clone of that.
type curveState struct {
	VolumeSize, CloneSize uint64 // in GiB; 0 if there is none
	Unflattened           bool
	Snapshot              string // its UUID
	CloneTask, Rollback   string // the UUIDs of the tasks
}

// A curveModel makes random changes as one user, and compares the cluster with its own state after each. It reuses
// three names, so a change that takes effect twice hits a newer object, or brings a deleted one back.
type curveModel struct {
	user, volume, clone string
	random              *rand.Rand
	send                func(query, key string) (curveReply, error)

	curveState
	past []pastChange
	err  error // the first failure, after which the model sends nothing
}

func newCurveModel(user string, random *rand.Rand, send func(query, key string) (curveReply, error)) *curveModel {
	return &curveModel{user: user, volume: "/" + user + "/volume", clone: "/" + user + "/clone", random: random, send: send}
}

// play makes changes until running ends, or a reply is wrong.
func (m *curveModel) play(running context.Context) error {
	m.change(client.OK, "CreateDir&File=/"+m.user)
	for running.Err() == nil && m.err == nil {
		steps := m.possibleSteps()
		steps[m.random.IntN(len(steps))]()
		m.compare()
	}
	return m.err
}

func (m *curveModel) possibleSteps() []func() {
	steps := []func(){m.sendLateCopy}
	switch {
	case m.VolumeSize == 0:
		steps = append(steps, m.createVolume)
	case m.Snapshot == "":
		steps = append(steps, m.createSnapshot, m.deleteVolume)
	case m.Rollback == "":
		steps = append(steps, m.deleteSnapshot, m.cancelSnapshot, m.rollBack)
	default:
		steps = append(steps, func() { m.cleanTask(&m.Rollback) })
	}

	switch {
	case m.Unflattened:
		steps = append(steps, m.flatten)
	case m.CloneTask != "":
		steps = append(steps, func() { m.cleanTask(&m.CloneTask) })
	case m.CloneSize != 0:
		steps = append(steps, m.deleteClone)
	case m.Snapshot != "":
		steps = append(steps, m.createClone)
	}
	return steps
}

// either chooses between two forms of a request.
func (m *curveModel) either(a, b string) string { return []string{a, b}[m.random.IntN(2)] }

// call sends a request, and checks the code of its reply.
func (m *curveModel) call(want client.Code, query, key string) curveReply {
	if m.err != nil {
		return curveReply{}
	}

	reply, err := m.send("Version=1.5&User="+m.user+"&Action="+query, key)
	switch {
	case err != nil:
		m.err = fmt.Errorf("%s: %w", query, err)
	case reply.Code != want || reply.Warnings != "":
		m.err = fmt.Errorf("%s: the reply is %+v, want code %d", query, reply.Reply, want)
	}
	return reply
}

func (m *curveModel) query(query string) curveReply { return m.call(client.OK, query, "") }

// change sends a change, keeps it for a late copy, and returns the UUID in its reply.
func (m *curveModel) change(want client.Code, query string) string {
	const kept = 100
	reply := m.call(want, query, "")
	if reply.key != "" {
		m.past = append(m.past[max(0, len(m.past)-kept):], pastChange{query, reply})
	}
	return reply.UUID
}

// sendLateCopy stands for an attempt of the balancer that the network has delayed.
func (m *curveModel) sendLateCopy() {
	if len(m.past) == 0 {
		return
	}

	first := m.past[m.random.IntN(len(m.past))]
	reply := m.call(first.reply.Code, first.query, first.reply.key)
	if m.err == nil && reply.UUID != first.reply.UUID {
		m.err = fmt.Errorf("the late copy of %s returned %q, want %q", first.query, reply.UUID, first.reply.UUID)
	}
}

func (m *curveModel) createVolume() {
	m.VolumeSize = 1 + m.random.Uint64N(4)
	m.change(client.OK, fmt.Sprint("CreateFile&File=", m.volume, "&Size=", m.VolumeSize))
}

func (m *curveModel) deleteVolume() {
	m.change(client.OK, "DeleteFile&File="+m.volume)
	m.VolumeSize = 0
}

func (m *curveModel) createSnapshot() {
	m.Snapshot = m.change(client.OK, "CreateSnapshot&Name=s&File="+m.volume)
}

func (m *curveModel) cancelSnapshot() {
	m.call(client.CancelFinished, "CancelSnapshot&File="+m.volume+"&UUID="+m.Snapshot, "")
}

func (m *curveModel) deleteSnapshot() {
	query := "DeleteSnapshot&File=" + m.volume + m.either("&Name=s", "&UUID="+m.Snapshot)
	if m.Unflattened {
		m.change(client.SnapshotInUse, query)
		return
	}

	m.change(client.OK, query)
	m.Snapshot = ""
	m.awaitBackground("the deletion", func(s curveState) bool { return s.Snapshot == "" })
}

func (m *curveModel) rollBack() {
	m.Rollback = m.change(client.OK, "Recover&Lazy=false&Source="+m.Snapshot+"&Destination="+m.volume)
}

func (m *curveModel) createClone() {
	source := m.either("&Name=s&File="+m.volume, "&Lazy=true&Source="+m.Snapshot)
	m.CloneTask = m.change(client.OK, "Clone&Destination="+m.clone+source)
	m.CloneSize, m.Unflattened = m.VolumeSize, true

	if reply := m.query("GetCloneRefStatus&Source=" + m.volume); m.err == nil && reply.RefStatus == 0 {
		m.err = fmt.Errorf("nothing refers to %s, although it has a clone", m.volume)
	}
}

func (m *curveModel) flatten() {
	m.change(client.OK, "Flatten"+m.either("&File="+m.clone, "&UUID="+m.CloneTask))
	m.Unflattened = false
	m.awaitBackground("the flatten", func(s curveState) bool { return !s.Unflattened })
}

func (m *curveModel) deleteClone() {
	m.change(client.OK, "DeleteFile&File="+m.clone)
	m.CloneSize = 0
}

// cleanTask is the one change whose immediate second copy would be refused.
func (m *curveModel) cleanTask(task *string) {
	m.change(client.OK, "CleanCloneTask&UUID="+*task)
	*task = ""
}

// awaitBackground waits for work that continues after its request.
func (m *curveModel) awaitBackground(what string, done func(curveState) bool) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	m.err = wait(ctx, what, func() (bool, error) {
		state := m.observe()
		return done(state), m.err
	})
}

// observe returns the cluster's state. It joins the UUIDs of objects of one kind, so that a surplus object shows.
func (m *curveModel) observe() (s curveState) {
	for _, file := range m.query("ListFile&Dir=/" + m.user).FileInfos {
		switch file.File {
		case m.volume:
			s.VolumeSize = file.FileLength >> 30
		case m.clone:
			s.CloneSize, s.Unflattened = file.FileLength>>30, file.Status != client.FileDone
		}
	}

	for _, snapshot := range m.query(m.either("GetFileSnapshotInfo", "GetFileSnapshotList")).Snapshots {
		s.Snapshot += snapshot.UUID
	}

	for _, task := range m.query(m.either("GetCloneTasks", "GetCloneTaskList")).TaskInfos {
		if task.TaskType == client.TaskRecover {
			s.Rollback += task.UUID
		} else {
			s.CloneTask += task.UUID
		}
	}
	return s
}

func (m *curveModel) compare() {
	if diff := cmp.Diff(m.curveState, m.observe()); diff != "" && m.err == nil {
		m.err = fmt.Errorf("the objects of %s (-model +cluster):\n%s", m.user, diff)
	}
}
