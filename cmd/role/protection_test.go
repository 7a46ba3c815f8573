package role

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/volumeio"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// The policy keeps yesterday's snapshot for exactly 24 more runs, so the owner must not be able to cause another.
//
// The test is not parallel, because it sends thousands of requests to a cluster that runs in real time.
func TestStolenTokenCannotDestroyYesterday(t *testing.T) {
	tier.Full(t)
	c := &theft{dataCluster: startDataCluster(t), t: t, rand: testseed.Rand(t, 0), refused: make(map[string]bool)}
	succeed(t, errors.Join(
		c.ann.GroupFile(c.ctx, client.GroupFileRequest{User: "ann", File: "/v", Group: "g"}),
		c.ann.SetSchedule(c.ctx, client.SetScheduleRequest{User: "ann", File: "/v", Every: 3600, Keep: "25"}),
	))
	c.addMembers()
	succeed(t, c.admin.ProtectFile(c.ctx, client.ProtectFileRequest{File: "/v"}))
	polltest.Await(t, "the leader's first run", func() bool {
		found, err := c.ann.GetSchedules(c.ctx, client.SchedulesRequest{User: "ann"})
		return err == nil && found.Schedules[0].Next > uint64(time.Now().UnixMicro())
	})
	c.write(c.content[:4096])
	c.yesterday = c.runSchedule()

	for hour := range 24 {
		c.callEveryAction()
		c.write(bytes.Repeat([]byte{byte(hour)}, 64<<10))
		c.runSchedule()
		if hour == 12 {
			c.restart()
		}
	}

	found, err := c.ann.GetFileSnapshotInfo(c.ctx, client.SnapshotInfoRequest{User: "ann", File: "/v", Made: true, Page: client.Page{Limit: 1000}})
	later := slices.DeleteFunc(found.Snapshots, func(n client.Snapshot) bool {
		return fsm.Maker(n.MadeBy) != fsm.BySchedule || n.SeqNum <= c.yesterday.Number()
	})
	if len(later) != 24 {
		t.Errorf("the day has left %d scheduled snapshots: %v", len(later), err)
	}
	c.expectContent(t, c.open(t, volumeio.Options{Snapshot: c.yesterday.Name}), 1)
	t.Logf("the protection has refused %v", slices.Sorted(maps.Keys(c.refused)))
	if len(c.refused) < 6 {
		t.Error("too few requests were valid")
	}
}

// A theft uses ann's token against her protected volume /v.
type theft struct {
	*dataCluster
	t         *testing.T
	rand      *rand.Rand
	yesterday fsm.Snapshot
	refused   map[string]bool // the actions that only the protection has stopped
}

var otherMembers = []string{"/m1", "/m2", "/m3", "/m4"}

func (c *theft) addMembers() {
	for _, file := range otherMembers {
		succeed(c.t, c.ann.CreateFile(c.ctx, client.CreateFileRequest{User: "ann", File: file, Size: 1}))
		succeed(c.t, c.ann.GroupFile(c.ctx, client.GroupFileRequest{User: "ann", File: file, Group: "g"}))
	}
}

// runSchedule executes the next run without waiting for its time, and returns the snapshot of /v.
func (c *theft) runSchedule() (taken fsm.Snapshot) {
	polltest.Await(c.t, "a scheduled snapshot", func() bool {
		var run fsm.RunGroupSchedule
		succeed(c.t, c.server.node.ReadLocal(func(s *fsm.State) error {
			v, err := s.Volume("ann", "/v")
			if err != nil || v.Schedule == nil {
				return fmt.Errorf("/v has lost its schedule: %v", err)
			}
			// The times lie in the future, so that the leader itself finds no run due.
			run, _ = s.GroupRun(v, max(v.Schedule.Next, v.Time+v.Schedule.Every), s.Clock(), uuid.New())
			members, _, _, err := s.Writers(run.Set)
			for i, m := range members {
				run.Set.Members[i].Left = m.Left
			}
			return err
		}))

		value, _ := c.server.node.Apply(c.ctx, run) // it fails until the last writer has left
		set, done := value.([]fsm.Snapshot)
		if done {
			taken = set[0]
		}
		return done
	})
	return taken
}

// write ends all reservations of /v, and writes to it.
func (c *theft) write(data []byte) {
	found, err := c.ann.GetReservations(c.ctx, client.ReservationsRequest{User: "ann", Page: client.Page{Limit: 1000}})
	succeed(c.t, err)
	for _, r := range found.Reservations {
		succeed(c.t, c.ann.DeleteReservation(c.ctx, client.DeleteReservationRequest{User: "ann", UUID: r.UUID}))
	}

	v := c.open(c.t, volumeio.Options{})
	_, err = v.WriteAt(data, 1)
	succeed(c.t, errors.Join(err, v.Close()))
}

// callEveryAction calls each action of the API in a random order, with random parameters.
func (c *theft) callEveryAction() {
	var described struct{ Actions map[string]struct{} }
	text, err := os.ReadFile("../../api/texts.json")
	succeed(c.t, errors.Join(err, json.Unmarshal(text, &described)))
	actions := slices.Sorted(maps.Keys(described.Actions))
	c.rand.Shuffle(len(actions), func(i, j int) { actions[i], actions[j] = actions[j], actions[i] })

	choices := c.choices()
	for _, action := range actions {
		const attempts = 3
		for range attempts {
			err := c.call(action, choices)
			if strings.Contains(fmt.Sprint(err), "is protected") {
				c.refused[action] = true
			}
			if err == nil || client.Refused(err, client.InvalidUser) {
				break
			}
		}
	}
}

// choices returns the values of the text parameters for one round, which may reserve a member of the group.
func (c *theft) choices() map[string][]string {
	files := []string{"/v", "/v", otherMembers[c.rand.IntN(len(otherMembers))], "/new"}
	deleted, err := c.ann.ListFile(c.ctx, client.ListFileRequest{User: "ann", Dir: client.RecycleBin, Page: client.Page{Limit: 1}})
	succeed(c.t, err)
	for _, f := range deleted.FileInfos {
		files = append(files, f.File)
	}

	// After a failure, the round uses an empty UUID.
	disk, _ := c.ann.CreateReservation(c.ctx, client.CreateReservationRequest{User: "ann", File: files[c.rand.IntN(len(files))], Machine: "m", Device: "d"})
	ids := []string{"", c.yesterday.UUID.String(), disk.UUID}
	return map[string][]string{
		"User": {"ann"}, "For": {"ann"}, "Owner": {"ann"}, "Machine": {"m"}, "Device": {"d"}, "Cluster": {"c"},
		"File": files, "Destination": files, "UUID": ids, "Source": ids, "Parent": ids,
		"Name": {"", c.yesterday.Name, c.yesterday.Name, "s"}, "Snapshot": {"/v@s", ids[1]},
		"Group": {"", "g", "other"}, "Keep": {"1"}, "MadeBy": {"", "backup", "schedule"}, "Mark": {"", "formatting", "restoring"},
	}
}

func (c *theft) call(action string, choices map[string][]string) error {
	numbers := map[string]uint64{"Size": 1, "Every": 60, "ExpiresIn": 3600, "Seconds": 1, "Time": 1}
	method := reflect.ValueOf(c.ann).MethodByName(action)
	request := reflect.New(method.Type().In(1)).Elem()
	for field, value := range request.Fields() {
		switch texts := choices[field.Name]; {
		case value.Kind() == reflect.Bool:
			value.SetBool(c.rand.IntN(3) == 0)
		case value.Kind() == reflect.Uint64:
			value.SetUint(numbers[field.Name])
		case texts == nil:
		case value.Kind() == reflect.String:
			value.SetString(texts[c.rand.IntN(len(texts))])
		case field.Type == reflect.TypeOf(texts):
			value.Set(reflect.ValueOf([]string{texts[c.rand.IntN(len(texts))]}))
		}
	}

	results := method.Call([]reflect.Value{reflect.ValueOf(c.ctx), request})
	err, _ := results[len(results)-1].Interface().(error)
	return err
}
