package api

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/internal/access"
	"github.com/localsnap/localsnap/api/internal/actions"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// aboutThings lists every request for a single owned object. Words in braces stand for the
// objects that belongings creates.
var aboutThings = []string{
	"ListFile&File={volume}", "ListFile&File={dir}", "ListFile&File={trash}",
	"GetFileSnapshotInfo&File={volume}", "GetFileSnapshotInfo&File={volume}&Name=s", "GetFileSnapshotInfo&UUID={snapshot}",
	"CancelSnapshot&File={volume}&UUID={snapshot}",
	"GetChangedRanges&File={volume}&Base=s", "GetChangedRanges&UUID={snapshot}", "GetChangedRanges&File={volume}&Name=s&Base={snapshot}",
	"GetCloneTasks&UUID={task}", "GetCloneTasks&File={clone}",
	"Children&File={volume}", "GetFamily&File={volume}", "GetSpace&File={volume}", "GetAttachments&File={volume}", "GetHistory&File={volume}", "GetCloneRefStatus&Source={volume}",
	"CreateFile&File={dir}/new&Size=1", "CreateDir&File={dir}/newer",
	"CreateSnapshot&File={volume}&Name=t",
	"Clone&File={volume}&Name=s&Destination=/another", "Clone&Source={snapshot}&Destination=/another&Lazy=1", "Clone&Source={volume}&Destination=/another&Lazy=1",
	"Extend&File={volume}&Size=2", "LabelFile&File={volume}&Label=l", "SetPersistentVolume&File={volume}&Record=%7B%7D", "SetEncrypted&File={volume}", "LowerLimit&File={volume}&IOPS=10",
	"Rename&File={volume}&Destination=/renamed", "Rescue&File={volume}",
	"CheckRecover&File={volume}&Name=s", "Recover&File={volume}&Name=s", "Recover&Source={snapshot}&Destination={volume}&Lazy=1",
	"EnableImages&File={volume}", "BeginDraft&File={volume}&Machine=m&Device=d&ExpiresIn=60", "ConfirmImage&File={volume}&Name=s", "DisableImages&File={volume}",
	"SaveDraft&UUID={reservation}", "RenewReservation&UUID={reservation}&ExpiresIn=60",
	"ResetClone&File={clone}&ID=1-1", "SetExpiry&File={clone}&ExpiresIn=60", "RemoveExpiry&File={clone}",
	"Flatten&File={clone}", "Flatten&UUID={task}", "CleanCloneTask&UUID={task}",
	"CreateReservation&File={disk}&Machine=m&Device=d", "GetReservations&File={disk}", "GetReservations&UUID={reservation}",
	"BeginUpdate&UUID={reservation}&Cluster=c&Source=s&Size=1", "CommitUpdate&UUID={reservation}&Time=1&Size=1",
	"PlanCopy&UUID={reservation}", "GrantCopy&UUID={reservation}",
	"TakeOver&UUID={reservation}", "PairReservation&UUID={reservation}", "MarkFile&UUID={reservation}", "DeleteReservation&UUID={reservation}",
	"RecordBackup&UUID={snapshot}", "ExpectBackup&File={volume}&MaxAge=0", "ActivateStandby&File={volume}", "SetSourceDeleted&File={volume}",
	"CreateStandby&File={dir}/standby&Size=1&Cluster=c&Source=s&Machine=m&Device=d",
	"CreateSnapshots&Snapshot.1={volume}@u", "CommitStaged&Snapshot.1={snapshot}",
	"GroupFile&File={volume}&Group=g", "GetGroups&File={volume}", "SnapshotGroup&File={volume}&Name=g", "RecoverGroup&File={volume}&Name=g",
	"SetSchedule&File={volume}&Every=60&Keep=1", "RemoveSchedule&File={volume}",
	"ShareSnapshot&File={volume}&Name=s&With.1=guest", "UnshareSnapshot&UUID={snapshot}",
	"HoldSnapshot&File={volume}&Name=s&Owner=o&Seconds=9", "ReleaseSnapshot&UUID={snapshot}&Owner=o",
	"DeleteSnapshot&File={volume}&Name=s", "DeleteSnapshot&UUID={snapshot}",
	"RestoreFile&File={trash}", "DeleteFile&File={volume}", "DeleteFile&File={dir}",
}

// aboutMany are all ways to ask for a list in which things of several users could be.
var aboutMany = []string{
	"ListFile&Dir=/&Limit=99", "ListFile&Dir=/RecycleBin&Limit=99", "ListFile&Dir=/common&Limit=99", "ListLabeled&Label=l&Limit=99",
	"GetFileSnapshotInfo&Limit=99", "GetFileSnapshotList&Limit=99", "GetCloneTasks&Limit=99", "GetCloneTaskList&Limit=99", "GetReservations&Limit=99", "GetSchedules&Limit=99", "GetSchedules&Late=1&Limit=99",
	"GetGroups&Limit=99", "ListImageVolumes&Limit=99", "ListShares&Limit=99", "GetCaller&", "Logout&", "ListPools&", "GetQuota&", "GetDeletions&", "GetAttachments&", "GetRanking&", "RecordBackupFailure&Reason=r",
}

// belongings creates objects for a user, each with the user's name in its name, and returns a
// replacer for their names.
func belongings(t *testing.T, w *world, user string) *strings.Replacer {
	volume, dir, clone, trash := "/"+user+"'s", "/"+user+"'s dir", "/"+user+"'s clone", "/"+user+"'s trash"
	w.must(t, fsm.CreateVolume{User: user, Path: volume, Size: 1 << 30})
	snapshot := w.must(t, fsm.CreateSnapshot{User: user, Path: volume, Name: "s", UUID: uuid.New()}).(fsm.Snapshot)
	task := w.must(t, fsm.Clone{User: user, Snapshot: snapshot.UUID, Destination: clone, Lazy: true, UUID: uuid.New()}).(fsm.Task)
	w.must(t, fsm.CreateDir{User: user, Path: dir})
	for _, path := range []string{trash, "/" + user + "'s guest"} {
		w.must(t, fsm.CreateVolume{User: user, Path: path, Size: 1 << 30})
	}
	w.must(t, fsm.Rename{User: fsm.Root, Path: "/" + user + "'s guest", Destination: "/common/" + user + "'s"})
	disk := "/" + user + "'s disk"
	w.must(t, fsm.CreateVolume{User: user, Path: disk, Size: 1 << 30})
	reservation := w.must(t, fsm.Reserve{User: user, Path: disk, Machine: "m", Device: "d", UUID: uuid.New()}).(fsm.Reservation)
	w.must(t, fsm.SetSchedule{User: user, Path: disk, Every: 3600_000_000, Keep: "1"})
	w.must(t, fsm.GroupVolume{User: user, Path: disk, Group: "disks"})
	deleted := w.volume(t, trash).ID
	w.must(t, fsm.Delete{User: user, Path: trash})
	return strings.NewReplacer("{volume}", url.PathEscape(volume), "{dir}", url.PathEscape(dir), "{clone}", url.PathEscape(clone),
		"{trash}", url.PathEscape(fsm.RecycleBin+"/"+fsm.TrashName(user+"'s trash", deleted)), "{snapshot}", snapshot.UUID.String(), "{task}", task.UUID.String(),
		"{disk}", url.PathEscape(disk), "{reservation}", reservation.UUID.String())
}

// Every caller sends every request for every owner's objects, as itself and as other users, to the
// leader and to a follower. Unauthorized requests fail without effect, and no list reveals another
// user's objects.
func TestRights(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	ca, w := newAuthority(t), newWorld(t, func(*fsm.Settings) {})
	w.must(t, fsm.CreateDir{User: "host", Path: "/common"})
	users := []string{"ann", "ann ", "bob", fsm.Root}
	things := map[string]*strings.Replacer{}
	for _, owner := range users {
		things[owner] = belongings(t, w, owner)
	}
	secret := "ann's secret"
	w.must(t, fsm.CreateToken{Token: fsm.Token{Hash: sha256.Sum256([]byte(secret)), User: "ann", Data: true}})

	changes := &counted{world: w}
	leader := &Server{Metadata: changes, Identity: ca.server(t)}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error)
	go func() { ended <- leader.Run(ctx, l) }()
	follower := (&Server{Metadata: &member{leader: l.Addr().String()}, Identity: ca.server(t)}).service(nil)
	defer func() {
		follower.peers.CloseIdleConnections()
		cancel()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	}()
	servers := map[string]http.Handler{"the leader": leader.Handler(), "a follower": follower.routes()}

	callers := []struct {
		name  string // "": anonymous
		admin bool
		state *tls.ConnectionState
		token string
	}{
		{name: "ann", state: ca.shown(t, identity.User, "ann")},
		{name: "ann ", state: ca.shown(t, identity.User, "ann ")},
		{name: "ann", state: &tls.ConnectionState{}, token: "bearer " + secret},
		{name: fsm.Root, state: ca.shown(t, identity.User, fsm.Root)},
		{name: "root ", state: ca.shown(t, identity.User, "root ")},
		{name: "eve", admin: true, state: ca.shown(t, identity.Admin, "eve")},
		{state: ca.shown(t, identity.Gateway, "ann")},
		{state: newAuthority(t).shown(t, identity.User, "ann")},
		{state: &tls.ConnectionState{}},
	}
	cells := 0
	// round asks for all that is allowed, or all that is not.
	round := func(allowed bool) {
		for _, c := range callers {
			for _, user := range slices.Compact(slices.Sorted(slices.Values(append([]string{"root "}, users...)))) {
				speaks := c.admin || c.name == user
				ask := func(where, query string) string {
					cells++
					r := httptest.NewRequest(http.MethodGet, servicePath+"?Version=1&User="+url.PathEscape(user)+"&Action="+query, nil)
					r.TLS = c.state
					if c.token != "" {
						r.Header.Set("Authorization", c.token)
					}
					return body(t, do(servers[where], r))
				}
				for where := range servers {
					for owner, its := range things {
						if allowed != (speaks && (user == owner || user == fsm.Root)) || !speaks && owner != user {
							continue
						}
						abouts := aboutThings
						if where == "a follower" { // passes all on alike
							abouts = abouts[:3]
						}
						for _, about := range abouts {
							reply := ask(where, its.Replace(about))
							if refused := strings.Contains(reply, `"Code":"-7"`); refused == allowed {
								t.Errorf("%q, %+v, asks %s as %q of %q for %s: %s", c.name, c.admin, where, user, owner, about, reply)
							}
						}
					}
					for _, about := range aboutMany {
						if allowed != speaks {
							continue
						}
						reply := ask(where, about)
						if refused := !strings.Contains(reply, `"Code":"0"`); refused == allowed {
							t.Errorf("%q asks %s as %q for %s: %s", c.name, where, user, about, reply)
						}
						for _, owner := range users {
							theirs := fmt.Sprintf(`"User":"%s"`, owner)
							// The recycle bin is root's, and leads every user to their deleted volumes.
							told := strings.Contains(strings.ReplaceAll(reply, `"/RecycleBin","User":"root"`, ""), theirs)
							everything := speaks && (user == fsm.Root || c.admin)
							if told && owner != user && !everything {
								t.Errorf("caller %q, request %s as user %q: reply leaks an object of %q via %s: %s", c.name, where, user, owner, about, reply)
							}
						}
					}
				}
			}
		}
	}
	round(false)
	if n := changes.done.Load(); n != 0 {
		t.Errorf("%d requests that were not allowed have changed something", n)
	}
	round(true)
	if changes.done.Load() == 0 {
		t.Error("nothing was allowed")
	}
	t.Logf("%d requests", cells)

	for _, action := range actions.All() {
		name := action.Name
		is := func(about string) bool { return strings.HasPrefix(about, name+"&") }
		covered := slices.ContainsFunc(aboutThings, is) || slices.ContainsFunc(aboutMany, is)
		if action.Rights.Include(access.Owners|access.AnyUser) && !covered {
			t.Errorf("no test request covers %s", name)
		}
	}
}

// counted is a world that counts the commands that it has carried out.
type counted struct {
	*world
	done atomic.Int64
}

func (c *counted) Do(ctx context.Context, command fsm.Command) (any, error) {
	value, err := c.world.Do(ctx, command)
	_, recordsUse := command.(fsm.RecordTokenUse) // a refused request is a use of its token too
	if err == nil && !recordsUse {
		c.done.Add(1)
	}
	return value, err
}
