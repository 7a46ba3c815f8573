package api

import (
	"errors"
	"net/http/httptest"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/actions"
	"github.com/localsnap/localsnap/fsm"
)

// TestClientAgainstServer calls every client method and checks that the server accepts each
// request and that every reply field is decoded.
func TestClientAgainstServer(t *testing.T) {
	t.Parallel()
	world := newWorld(t, func(*fsm.Settings) {})
	server := httptest.NewServer((&Server{Metadata: world, Now: (&clock{now: epoch}).Now}).Handler())
	c := client.New(server.URL)
	t.Cleanup(func() {
		c.HTTP.CloseIdleConnections()
		server.Close()
	})
	ctx, micros := t.Context(), uint64(epoch.UnixMicro())
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	same := func(want, got any) {
		t.Helper()
		if diff := cmp.Diff(want, got, cmpopts.IgnoreTypes(client.Reply{})); diff != "" {
			t.Errorf("(-want +got):\n%s", diff)
		}
	}
	const ann, gib = "ann", 1 << 30

	must(c.CreateDir(ctx, client.CreateDirRequest{User: ann, File: "/d"}))
	must(c.CreateFile(ctx, client.CreateFileRequest{
		User: ann, File: "/d/a b+c", Size: 1, StripeUnit: 4096, StripeCount: 2, PoolSet: "default"}))
	must(c.Extend(ctx, client.ExtendRequest{User: ann, File: "/d/a b+c", Size: 2}))
	must(c.Rename(ctx, client.RenameRequest{User: ann, File: "/d/a b+c", Destination: "/d/v"}))
	must(c.DeleteFile(ctx, client.DeleteFileRequest{User: ann, File: "/d/v"}))
	must(c.RestoreFile(ctx, client.RestoreFileRequest{User: ann, File: "/RecycleBin/v-4"}))
	files, err := c.ListFile(ctx, client.ListFileRequest{User: ann, Dir: "/d", Page: client.Page{Limit: 1}})
	must(err)
	volume := client.FileInfo{File: "/d/v", User: ann, Time: micros + 2e6, FileLength: 2 * gib, StripeUnit: 4096, StripeCount: 2, Progress: 100, ID: "4-1700000002000000"}
	same(client.FilesReply{TotalCount: 1, FileInfos: []client.FileInfo{volume}}, files)

	snapshot, err := c.CreateSnapshot(ctx, client.CreateSnapshotRequest{User: ann, File: "/d/v", Name: "s"})
	must(err)
	snapshots, err := c.GetFileSnapshotInfo(ctx, client.SnapshotInfoRequest{User: ann, UUID: snapshot})
	must(err)
	want := client.SnapshotsReply{TotalCount: 1, Snapshots: []client.Snapshot{{
		UUID: snapshot, User: ann, File: "/d/v", SeqNum: 1, Name: "s", Time: micros + 8e6, FileLength: 2 * gib, Progress: 100,
	}}}
	same(want, snapshots)
	status := client.SnapshotDone
	snapshots, err = c.GetFileSnapshotList(ctx, client.SnapshotListRequest{User: ann, File: "/d/v", Status: &status})
	must(err)
	same(want, snapshots)

	lazy, err := c.Clone(ctx, client.CloneRequest{User: ann, File: "/d/v", Name: "s", Readonly: true, Destination: "/lazy", Poolset: "default"})
	must(err)
	full, err := c.Clone(ctx, client.CloneRequest{User: ann, Source: snapshot, Destination: "/full"})
	must(err)
	children, err := c.Children(ctx, client.ChildrenRequest{User: ann, File: "/d/v", Name: "s"})
	must(err)
	same(client.FilesReply{TotalCount: 2, FileInfos: []client.FileInfo{
		{File: "/lazy", User: ann, Time: micros + 11e6, FileLength: 2 * gib, StripeUnit: 4096, StripeCount: 2, Status: client.Unflattened, Readonly: true, ID: "5-1700000011000000"},
		{File: "/full", User: ann, Time: micros + 12e6, FileLength: 2 * gib, StripeUnit: 4096, StripeCount: 2, Status: client.Flattening, ID: "6-1700000012000000", Origin: "4-1700000002000000"},
	}}, children)
	references, err := c.GetCloneRefStatus(ctx, client.CloneRefStatusRequest{User: ann, Source: "/d/v"})
	must(err)
	same(client.RefStatusReply{RefStatus: client.Referenced, CloneFileInfo: []client.CloneFile{}}, references)

	must(c.Flatten(ctx, client.FlattenRequest{User: ann, UUID: lazy}))
	running, clones := client.TaskCloning, client.TaskClone
	tasks, err := c.GetCloneTaskList(ctx, client.CloneTaskListRequest{Source: snapshot, Status: &running, Type: &clones, Page: client.Page{Offset: 1}})
	must(err)
	same(client.TasksReply{TotalCount: 2, TaskInfos: []client.TaskInfo{{
		UUID: full, User: ann, File: "/full", Src: snapshot, SrcName: "/d/v@s", TaskStatus: client.TaskCloning,
		Time: micros + 12e6, FileType: client.FromSnapshot, NextStep: client.StepRecoverChunk, Progress: 5,
	}}}, tasks)

	recovered, err := c.Recover(ctx, client.RecoverRequest{User: ann, Source: snapshot, Destination: "/d/v", Lazy: true})
	must(err)
	tasks, err = c.GetCloneTasks(ctx, client.CloneTasksRequest{User: ann, File: "/d/v"})
	must(err)
	same(client.TasksReply{TotalCount: 1, TaskInfos: []client.TaskInfo{{
		UUID: recovered, User: ann, File: "/d/v", Src: snapshot, SrcName: "/d/v@s", TaskType: client.TaskRecover,
		Time: micros + 17e6, IsLazy: true, FileType: client.FromSnapshot, NextStep: client.StepEnd, Progress: 100,
	}}}, tasks)
	must(c.CleanCloneTask(ctx, client.CleanCloneTaskRequest{User: ann, UUID: recovered}))

	for want, err := range map[client.Code]error{
		client.CancelFinished: c.CancelSnapshot(ctx, client.CancelSnapshotRequest{User: ann, File: "/d/v", UUID: snapshot}),
		client.SnapshotInUse:  c.DeleteSnapshot(ctx, client.DeleteSnapshotRequest{User: ann, File: "/d/v", Name: "s"}),
		client.NameMismatch:   c.DeleteSnapshot(ctx, client.DeleteSnapshotRequest{User: ann, File: "/lazy", UUID: snapshot}),
		client.InvalidUser:    c.DeleteFile(ctx, client.DeleteFileRequest{User: "bob", File: "/d/v"}),
	} {
		var e *client.Error
		if !errors.As(err, &e) || e.Code != want || e.Message != want.Message() || e.Detail == "" || e.RequestID == "" {
			t.Errorf("%v, want code %d", err, want)
		}
	}
	anonymous, err := c.GetCaller(ctx, client.CallerRequest{})
	must(err)
	same(client.CallerReply{Format: fsm.Format, Cluster: exampleUUID, RecycleTime: new(uint64(3600))}, anonymous)
}

// TestClientSendsZeros calls every action through the client with all numbers zero and all bools
// false. The server must not find a required parameter missing.
func TestClientSendsZeros(t *testing.T) {
	t.Parallel()
	server := httptest.NewServer((&Server{Metadata: newWorld(t, func(*fsm.Settings) {})}).Handler())
	c := client.New(server.URL)
	t.Cleanup(func() {
		c.HTTP.CloseIdleConnections()
		server.Close()
	})
	texts := map[string]string{
		"ForUsers": "t-*",
		"UUID":     exampleUUID, "Store": exampleUUID, "After": exampleUUID, "With": exampleUUID, "Key": exampleUUID, "Parent": exampleUUID, "Source": exampleUUID, "Hash": strings.Repeat("a", 64), "RaftAddress": "127.0.0.1:1",
		"At": "02:00", "Zone": "UTC", "RepositoryID": exampleUUID, "From": exampleUUID, "Lease": exampleUUID, "Repositories": "[]", "Backups": "[]",
		"Mover": exampleUUID, "Done": exampleUUID, "Reservation": exampleUUID, "Digest": "",
		"URL": server.URL + "/healthz", // refuses the test message
	}
	for _, name := range actionNames() {
		method := reflect.ValueOf(c).MethodByName(name)
		if !method.IsValid() {
			t.Errorf("the client has no method %s", name)
			continue
		}
		request := reflect.New(method.Type().In(1)).Elem()
		for _, field := range reflect.VisibleFields(request.Type()) {
			if name == "AcceptLoss" && field.Name == "File" { // it excludes ID
				continue
			}
			if name == "GetHistory" && field.Name != "Pool" { // the subjects exclude each other
				continue
			}
			if name == "Clone" && (field.Name == "Keep" || field.Name == "At") { // they require Every, whose zero means no schedule
				continue
			}
			value := request.FieldByIndex(field.Index)
			if requiresExpiry := slices.Contains([]string{"SetExpiry", "BeginDraft", "RenewReservation"}, name); requiresExpiry && field.Name == "ExpiresIn" { // zero would end it at once
				value.Set(reflect.ValueOf(1).Convert(value.Type()))
			}
			switch value.Kind() {
			case reflect.String:
				text, ok := texts[field.Name]
				if !ok {
					text = "/x"
				}
				if (name == "DeleteFile" || name == "ResetClone") && field.Name == "ID" {
					text = "1-1"
				}
				if name == "ResetClone" && field.Name == "To" {
					text = "/x@s"
				}
				if name == "GetBackupPart" {
					text = exampleUUID
				}
				if name == "SetAddress" || field.Name == "Client" {
					text = "10.0.0.50"
				}
				value.SetString(text)
			case reflect.Slice:
				list := []string{"/x@s"}
				if field.Name == "ID" {
					list = []string{"1"}
				}
				if name == "CommitStaged" {
					list = []string{exampleUUID}
				}
				if name == "SetAddress" {
					list = []string{"disks.example.com"}
				}
				value.Set(reflect.ValueOf(list))
			}
		}
		results := method.Call([]reflect.Value{reflect.ValueOf(t.Context()), request})
		if err, _ := results[len(results)-1].Interface().(error); client.Refused(err, client.BadRequest) {
			t.Error(err)
		}
	}
}

// actionNames returns the names of all actions, sorted.
func actionNames() (names []string) {
	for _, action := range actions.All() {
		names = append(names, action.Name)
	}
	return names
}

// With Derive, a successor has the UUID that the caller computed, and cannot be created again once
// its predecessor has ended.
func TestDerivedReservation(t *testing.T) {
	t.Parallel()
	w := newWorld(t, func(*fsm.Settings) {})
	w.must(t, fsm.CreateVolume{User: "ann", Path: "/v", Size: 1 << 30})
	w.must(t, fsm.Reserve{User: "ann", Path: "/v", Machine: "a", Device: "d", UUID: uuid.MustParse(exampleUUID)})
	server := httptest.NewServer((&Server{Metadata: w}).Handler())
	defer server.Close()
	c := client.New(server.URL)
	defer c.HTTP.CloseIdleConnections()

	request := client.CreateReservationRequest{User: "ann", File: "/v", Machine: "b", Device: "d", Derive: true}
	if _, err := c.CreateReservation(t.Context(), request); !client.Refused(err, client.BadRequest) {
		t.Errorf("without After: got %v, want code -5", err)
	}
	request.After = exampleUUID
	want := client.SuccessorUUID(exampleUUID, "b", "d")
	if got, err := c.CreateReservation(t.Context(), request); err != nil || got.UUID != want {
		t.Fatalf("got UUID %s, %v; want %s", got.UUID, err, want)
	}
	w.must(t, fsm.TakeOver{User: "ann", UUID: uuid.MustParse(want)})
	w.must(t, fsm.Unreserve{User: "ann", UUID: uuid.MustParse(want)})
	if _, err := c.CreateReservation(t.Context(), request); !client.Refused(err, client.NotExist) {
		t.Errorf("after the successor ended: got %v, want code -8", err)
	}
}

// actionNamed returns the action with a name, or the zero Action.
func actionNamed(name string) actions.Action {
	action, _ := actions.Lookup(name)
	return action
}
