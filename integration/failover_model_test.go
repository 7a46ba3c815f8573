package integration

import (
	"context"
	"errors"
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

	key  string // the idempotency key that the balancer has added
	took time.Duration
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

// A curveModel makes random changes as one user, and compares the cluster with its own state. It reuses three names,
// so a change that takes effect twice hits a newer object, or brings a deleted one back.
//
// It never waits for the background work of a change. It deletes a volume right after its snapshot, and rolls it
// back right after its writer has disconnected.
type curveModel struct {
	user, volume, clone string
	random              *rand.Rand
	send                func(query, key string) (curveReply, error)
	data                dataPath

	curveState
	flattening bool            // the flatten may have ended; Unflattened is set until a comparison shows that
	deleted    map[string]bool // the UUIDs of snapshots, which are listed until they are purged

	writer           *volumeWriter   // nil unless the volume exists
	snapshotContents []volumeContent // the possible ones; only one after a comparison
	cloneContent     volumeContent

	past []pastChange
	err  error // the first failure, after which the model sends nothing
}

func newCurveModel(user string, random *rand.Rand, send func(query, key string) (curveReply, error), data dataPath) *curveModel {
	return &curveModel{
		user: user, volume: "/" + user + "/volume", clone: "/" + user + "/clone",
		random: random, send: send, data: data, deleted: make(map[string]bool),
	}
}

// play makes changes until running ends, or a reply is wrong.
func (m *curveModel) play(running context.Context) error {
	m.change(client.OK, "CreateDir&File=/"+m.user)
	for running.Err() == nil && m.err == nil {
		steps := m.possibleSteps()
		steps[m.random.IntN(len(steps))]()
		if m.random.IntN(3) == 0 { // otherwise the next change follows at once
			m.compare()
		}
	}
	m.stopWriter()
	return m.err
}

func (m *curveModel) possibleSteps() []func() {
	steps := []func(){m.sendLateCopy}
	switch {
	case m.VolumeSize == 0:
		steps = append(steps, m.createVolume)
	case m.Snapshot == "":
		steps = append(steps, m.createSnapshot, m.deleteVolume)
	case m.flattening: // the snapshot can be deleted or not, depending on the progress
	case m.Rollback == "":
		steps = append(steps, m.deleteSnapshot, m.cancelSnapshot, m.rollBack)
	default:
		steps = append(steps, func() { m.cleanTask(&m.Rollback) })
	}

	switch {
	case m.flattening:
		steps = append(steps, m.queryReferences)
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

	reply, err := m.send(query+"&User="+m.user, key)
	switch {
	case err != nil:
		m.err = fmt.Errorf("%s of %s, after %.1f s: %w", query, m.user, reply.took.Seconds(), err)
	case reply.Code != want || reply.Warnings != "":
		m.err = fmt.Errorf("%s of %s, after %.1f s: the reply is %+v, want code %d", query, m.user, reply.took.Seconds(), reply.Reply, want)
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
	m.startWriter(volumeContent{})
}

// startWriter attaches the volume at a random node.
func (m *curveModel) startWriter(content volumeContent) {
	const maxWrites = 40
	if m.err == nil {
		m.writer = m.data.startWriter(m.volume, content, m.random.IntN(len(m.data.cluster.nodes)), 1+m.random.IntN(maxWrites))
	}
}

func (m *curveModel) stopWriter() {
	if m.writer != nil {
		m.err = errors.Join(m.err, m.writer.stop())
		m.writer = nil
	}
}

// compareData checks the data of an export, and returns which of the expected contents it has.
func (m *curveModel) compareData(export string, expected ...volumeContent) (found volumeContent) {
	if m.err == nil {
		found, m.err = m.data.compare(export, expected)
	}
	return found
}

// snapshotContent checks the snapshot's data, which must never change, and returns it.
func (m *curveModel) snapshotContent() volumeContent {
	content := m.compareData(m.volume+"@s", m.snapshotContents...)
	m.snapshotContents = []volumeContent{content}
	return content
}

func (m *curveModel) deleteVolume() {
	m.stopWriter()
	m.change(client.OK, "DeleteFile&File="+m.volume)
	m.VolumeSize = 0
}

func (m *curveModel) createSnapshot() {
	m.snapshotContents = m.writer.during(func() { m.Snapshot = m.change(client.OK, "CreateSnapshot&Name=s&File="+m.volume) })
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

	m.snapshotContent()
	m.change(client.OK, query)
	m.deleted[m.Snapshot] = true
	m.Snapshot = ""
}

// rollBack relies on later snapshots to show the volume's content. A second rollback would undo the writes in between.
func (m *curveModel) rollBack() {
	content := m.snapshotContent()
	m.stopWriter()
	m.Rollback = m.change(client.OK, "Recover&Lazy=false&Source="+m.Snapshot+"&Destination="+m.volume)
	m.startWriter(content)
}

func (m *curveModel) createClone() {
	m.cloneContent = m.snapshotContent()
	source := m.either("&Name=s&File="+m.volume, "&Lazy=true&Source="+m.Snapshot)
	m.CloneTask = m.change(client.OK, "Clone&Destination="+m.clone+source)
	m.CloneSize, m.Unflattened = m.VolumeSize, true
	m.queryReferences()
}

func (m *curveModel) queryReferences() {
	reply := m.query("GetCloneRefStatus&Source=" + m.volume)
	if m.err == nil && !m.flattening && reply.RefStatus == 0 {
		m.err = fmt.Errorf("nothing refers to %s, although it has a clone", m.volume)
	}
}

func (m *curveModel) flatten() {
	m.change(client.OK, "Flatten"+m.either("&File="+m.clone, "&UUID="+m.CloneTask))
	m.flattening = true
}

func (m *curveModel) deleteClone() {
	m.compareData(m.clone, m.cloneContent)
	m.change(client.OK, "DeleteFile&File="+m.clone)
	m.CloneSize = 0
}

// cleanTask is the one change whose immediate second copy would be refused.
func (m *curveModel) cleanTask(task *string) {
	m.change(client.OK, "CleanCloneTask&UUID="+*task)
	*task = ""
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
		if purging := m.deleted[snapshot.UUID] && snapshot.Status == client.SnapshotDeleting; !purging {
			s.Snapshot += snapshot.UUID
		}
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
	observed := m.observe()
	if m.flattening && !observed.Unflattened {
		m.flattening, m.Unflattened = false, false
	}

	if diff := cmp.Diff(m.curveState, observed); diff != "" && m.err == nil {
		m.err = fmt.Errorf("the objects of %s (-model +cluster):\n%s", m.user, diff)
	}
}
