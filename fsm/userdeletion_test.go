package fsm

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"
)

// advanceDeletions does the work of the leader, until each deletion of a user has ended or waits for a later clock.
func (s *scene) advanceDeletions() {
	for s.refusal == nil {
		user, due := s.State().DueUserDeletion(0)
		if !due {
			return
		}
		s.do(AdvanceUserDeletion{User: user, Time: 1})
	}
}

// awaitPurgeOfUsers lets the wait of each deletion pass, and fences the clients that its purge evicts.
func (s *scene) awaitPurgeOfUsers() {
	s.fence()
	s.do(Tick{Clock: s.State().Clock() + sceneRecycleTime})
	s.advanceDeletions()
	s.fence()
	s.do(Tick{Clock: s.State().Clock() + maxPassPause})
	s.advanceDeletions()
}

// A userScene is a scene in which each command must succeed, unless the test expects its refusal.
type userScene struct{ *scene }

func newUserScene(t *testing.T) userScene {
	t.Parallel()
	s := userScene{&scene{t: t, Trial: NewTrial()}}
	s.newCluster()
	t.Cleanup(func() {
		if s.refusal != nil {
			t.Errorf("%#v: %v", s.played[len(s.played)-1], s.refusal)
		}
		s.checkInvariants()
	})
	return s
}

func (s userScene) refuses(reason string, commands ...Command) {
	s.t.Helper()
	for _, c := range commands {
		if _, err := s.Apply(c); !strings.Contains(fmt.Sprint(err), reason) {
			s.t.Errorf("%#v: got %v, want a refusal with %q", c, err, reason)
		}
	}
}

func (s userScene) expectObstacle(reason string) {
	s.t.Helper()
	s.awaitPurgeOfUsers()
	if got := s.State().DeletionObstacle("ann"); !strings.Contains(got, reason) {
		s.t.Errorf("the obstacle is %q, want %q", got, reason)
	}
}

func (s userScene) expectGone(user string) {
	s.t.Helper()
	s.awaitPurgeOfUsers()
	if left := remainsOf(s.State(), user); len(left) > 0 {
		s.t.Errorf("%s still has %v; the obstacle is %q", user, left, s.State().DeletionObstacle(user))
	}
}

// remainsOf names the records that a later user with the name would inherit. It reads no index.
func remainsOf(s *State, user string) (left []string) {
	has := func(found bool, what string) {
		if found {
			left = append(left, what)
		}
	}
	for v := range s.Volumes() {
		has(v.User == user && !v.Purging, "volume "+v.Path)
	}
	for _, n := range all[Snapshot](s) {
		isHeir := n.Heirs != nil && n.Heirs.includes(user)
		has(n.User == user, "snapshot "+n.Name)
		has(isHeir || slices.Contains(slices.Concat(n.Share.Users, n.Share.Exempt), user), "a share of "+n.Name)
	}
	for _, d := range all[Directory](s) {
		has(d.User == user, "directory "+d.Path)
	}
	for _, r := range all[Reservation](s) {
		has(r.Owner == user || slices.Contains(strings.Split(r.Draft.With, "\n"), user), "a reservation")
	}
	has(slices.ContainsFunc(all[Task](s), func(t Task) bool { return t.User == user }), "a task")
	has(slices.ContainsFunc(s.Tokens(), func(t Token) bool { return t.User == user }), "a token")
	has(slices.ContainsFunc(all[login](s), func(l login) bool { return l.User == user }), "a login link")
	has(s.account(user) != Account{User: user}, "an account")
	has(s.storedReceipt(RequestKey{User: user, Key: "k"}) != nil, "a receipt")
	return left
}

func TestDeletedUserGetsNothingNew(t *testing.T) {
	s := newUserScene(t)
	s.do(CreateVolume{User: "bob", Path: "/b", Size: gib}, CreateVolume{User: "ann", Path: "/i", Size: gib}, ConvertToImages{User: "ann", Path: "/i", UUID: id(30)},
		DeleteUser{User: "ann"}, DeleteUser{User: "ann"})

	s.refuses("ann is being deleted",
		CreateVolume{User: "ann", Path: "/new", Size: gib}, CreateDir{User: "ann", Path: "/new"}, CreateDir{User: "bob", Path: "/new", Owner: "ann"},
		Clone{User: "ann", Snapshot: id(10), Destination: "/new", UUID: id(20)}, ChangeOwner{Path: "/b", Owner: "ann"},
		SetQuota{User: "ann", Quota: 1}, LimitSpace{User: "ann", Quota: 1},
		CreateToken{Token{Hash: TokenHash{1}, User: "ann"}}, CreateLogin{Token{Hash: TokenHash{1}, User: "ann"}},
		Attach{Path: "/gold"}, Attach{Path: "/gold", Snapshot: "v1", ReadOnly: true},
		Reserve{User: Root, Path: "/gold", Machine: "m", Device: "d", UUID: id(21)},
		BeginDraft{User: Root, Path: "/i", Machine: "m", Device: "d", UUID: id(22), ExpiresIn: sceneHour})
}

func TestSomeUsersCannotBeDeleted(t *testing.T) {
	s := newUserScene(t)
	s.do(CreateToken{Token{Hash: TokenHash{1}, User: "ops", Admin: true}}, CreateToken{Token{Hash: TokenHash{2}, User: "cloud", Prefix: "t-"}},
		CreateLogin{Token{Hash: TokenHash{3}, User: "web", Admin: true}})

	s.refuses("cannot be deleted", DeleteUser{User: Root})
	s.refuses("acts for other users", DeleteUser{User: "ops"}, DeleteUser{User: "cloud"}, DeleteUser{User: "web"})
}

// The nodes would create another token for such a client.
func TestUserOfPlainClientCannotBeDeleted(t *testing.T) {
	f := withPlainClient(t)
	refused(t, f, DeleteUser{User: "ann"}, BadStatus)

	do(t, f, AllowClient{Network: testClient}, DeleteUser{User: "ann"})
}

func TestUndoOfUserDeletionAttachesNothing(t *testing.T) {
	s := newUserScene(t)
	writer := s.do(Attach{Path: "/gold"}).(Grant).Attachment
	for i := range uint64(deletionRecords + 1) {
		s.do(Reserve{User: "ann", Path: "/gold", Snapshot: "v1", Machine: "m", Device: fmt.Sprint(i), UUID: id(100 + i)})
	}

	s.do(DeleteUser{User: "ann"})
	s.refuses("being deleted", Claim{Reservation: id(100 + deletionRecords)})
	s.refuses("still being fenced", DisableUser{User: "ann"})
	s.advanceDeletions()
	s.fence()
	s.do(Tick{Clock: sceneRecycleTime - 1})
	s.advanceDeletions()

	s.do(DisableUser{User: "ann"})
	s.awaitPurgeOfUsers()
	if left := len(all[Reservation](s.State())) + len(s.State().Attachments()); left > 0 {
		t.Errorf("%d clients remain", left)
	}
	s.refuses("since the client lost it", Reattach{Attach: Attach{Path: "/gold"}, Line: writer.ID})
	s.do(Attach{Path: "/gold"}, Attach{Path: "/gold", Snapshot: "v1", ReadOnly: true})
}

func TestPurgeOfUserWaitsForItsObstacles(t *testing.T) {
	s := newUserScene(t)
	s.do(ShareSnapshot{User: "ann", UUID: id(10), All: true}, ProtectVolume{Path: "/gold", Protect: true})
	live := s.do(Clone{User: "bob", Snapshot: id(10), Destination: "/live", Lazy: true, UUID: id(20)}).(Task).Volume
	s.do(Clone{User: "bob", Snapshot: id(10), Destination: "/gone", Lazy: true, UUID: id(21)}, DeleteUser{User: "ann"})

	s.expectObstacle("/gold is protected")
	s.refuses("cannot be undone", DisableUser{User: "ann"})

	s.do(ProtectVolume{Path: "/gold"}, CreateSnapshot{User: Root, Path: "/gold", Name: "b", UUID: id(11), MadeBy: ByBackup})
	backup, _ := s.do(Attach{Path: "/gold", Snapshot: "b", ReadOnly: true}).(Grant)
	s.expectObstacle("a backup is reading /gold")

	s.do(Detach{Attachment: backup.Attachment.ID}, Delete{User: "bob", Path: "/gone"})
	s.expectObstacle("other users have clones")
	s.do(FlattenDone{Volume: live})
	s.expectObstacle("other users have clones")

	s.do(ExpireTrash{Clock: s.State().Clock()})
	s.expectGone("ann")
	s.do(Attach{Path: "/live"})
}

func TestNextUserInheritsNothing(t *testing.T) {
	s := newUserScene(t)
	s.do(
		CreateDir{User: "eve", Path: "/e"}, CreateDir{User: "eve", Path: "/e/empty"}, CreateDir{User: "eve", Path: "/e/used"},
		CreateVolume{User: Root, Path: "/e/used/foreign", Size: gib}, CreateVolume{User: "eve", Path: "/e/v", Size: gib}, SetQuota{User: "eve", Quota: 9 * gib},
		CreateToken{Token{Hash: TokenHash{1}, User: "eve"}}, CreateLogin{Token{Hash: TokenHash{2}, User: "eve"}},
		ShareSnapshot{User: "ann", UUID: id(10), With: []string{"bob", "eve"}}, Clone{User: "eve", Snapshot: id(10), Destination: "/e/c", UUID: id(20), Lazy: true},
		CreateSnapshot{User: "ann", Path: "/gold", Name: "v2", UUID: id(11)}, ShareSnapshot{User: "ann", UUID: id(11), All: true, Heirs: &Share{Users: []string{"eve"}}},
		CreateVolume{User: "ann", Path: "/i", Size: gib}, ConvertToImages{User: "ann", Path: "/i", UUID: id(30)},
		BeginDraft{User: "ann", Path: "/i", Machine: "m", Device: "d", UUID: id(31), ExpiresIn: sceneHour, With: []string{"eve"}},
		DeleteUser{User: "eve"})

	// No Tick ends the draft or the receipt.
	s.do(Once{RequestKey: RequestKey{User: "eve", Key: "k"}, Command: RecordEvents{}})
	const freedAt = 5_000_000
	for range 9 {
		s.do(AdvanceUserDeletion{User: "eve", Clock: sceneRecycleTime + 1, Time: freedAt})
	}

	state := s.State()
	if left := remainsOf(state, "eve"); len(left) > 0 {
		t.Errorf("eve still has %v", left)
	}
	if guests := state.snapshot(id(10)).Share.Users; !slices.Equal(guests, []string{"bob"}) {
		t.Errorf("the other guests are %v", guests)
	}
	if with := state.reservation(id(31)).Draft.With; with != "ann" {
		t.Errorf("the draft names %q, and must neither inherit guests nor add any", with)
	}
	if kept, err := state.directory("/e/used"); err != nil || kept.User != Root {
		t.Errorf("the directory with another user's volume: %+v, %v", kept, err)
	}
	if !state.OfFormerUser("eve", time.UnixMicro(freedAt-1)) || state.OfFormerUser("eve", time.UnixMicro(freedAt)) || state.OfFormerUser("ann", time.Time{}) {
		t.Error("the wrong certificates are refused")
	}
	s.do(CreateVolume{User: "eve", Path: "/new", Size: 10 * gib})
}

func TestDeletionOfUsersWaitsForTheAcceptance(t *testing.T) {
	s := newUserScene(t)
	s.do(DeleteUser{User: "ann"}, restoreSubject)
	for _, c := range []Command{DeleteUser{User: "ann"}, AdvanceUserDeletion{User: "ann"}} {
		if err := s.State().CheckAccepted(c); err == nil {
			t.Errorf("%T does not wait", c)
		}
	}

	s.do(AcceptRestoredAccess{})
	s.awaitPurgeOfUsers()
	if _, err := s.State().Snapshot("ann", "/gold", "v1"); err != nil || !s.State().Disabled("ann") {
		t.Errorf("the deletion has continued, or the user is enabled: %v", err)
	}
}

// The number of records that a step touches does not grow with the user.
func TestStepsOfUserDeletionAreBounded(t *testing.T) {
	t.Parallel()
	f := open(t)
	const volumes = 10 * deletionRecords
	var most uint64
	step := func(c Command) {
		before := f.commandAccesses.Load()
		if r := f.Apply([]LogEntry{{Index: f.Applied() + 1, Data: Encode(c, Format)}})[0]; r.Err != nil {
			t.Fatalf("%#v: %v", c, r.Err)
		}
		most = max(most, f.commandAccesses.Load()-before)
	}
	do(t, f, InitCluster{Settings: DefaultSettings(id(1))}, Upgrade{Format: Format},
		CreateVolume{User: "ann", Path: "/gold", Size: gib}, CreateSnapshot{User: "ann", Path: "/gold", Name: "v1", UUID: id(2)})
	for i := range volumes {
		path := fmt.Sprint("/v", i)
		step(Clone{User: "ann", Snapshot: id(2), Destination: path, Lazy: true, UUID: uuid.New()})
		step(Reserve{User: "ann", Path: path, Machine: "m", Device: path, UUID: uuid.New()})
	}

	perVolume := most
	step(DeleteUser{User: "ann"})
	steps := 0
	for ; ask(t, f, func(s *State) (bool, error) { return s.BeingDeleted("ann"), nil }) && steps < volumes; steps++ {
		step(AdvanceUserDeletion{User: "ann", Clock: math.MaxInt32 * uint64(10+steps)})
	}
	if steps == volumes || most > 3*deletionRecords*perVolume {
		t.Errorf("%d steps, with up to %d accesses; the creation of a volume takes %d", steps, most, perVolume)
	}
}

// A control plane has a token for each tenant, and the deletion of one tenant runs on every server.
func TestUserDeletionReadsOnlyItsTokens(t *testing.T) {
	t.Parallel()
	const tenants = 1000
	f := open(t)
	do(t, f, Upgrade{Format: 16})
	for i := range tenants {
		do(t, f, CreateToken{Token: Token{Hash: TokenHash{byte(i), byte(i >> 8), 1}, User: fmt.Sprint("t-", i)}})
	}
	do(t, f, Upgrade{Format: Format})
	tokensOf := func(user string) int {
		return ask(t, f, func(s *State) (int, error) { return len(s.TokensOf(user)), nil })
	}

	before, _ := f.Accesses()
	do(t, f, DeleteUser{User: "t-1"})
	if after, _ := f.Accesses(); after-before > tenants/2 {
		t.Errorf("the deletion has read %d records", after-before)
	}
	if own, other := tokensOf("t-1"), tokensOf("t-10"); own != 1 || other != 1 {
		t.Errorf("the user has %d tokens until its purge, and another has %d", own, other)
	}
}

func TestKeptDirectoryGoesToTheOwnerAbove(t *testing.T) {
	s := newUserScene(t)
	s.do(
		CreateDir{User: "cloud", Path: "/cloud"}, CreateDir{User: "cloud", Path: "/cloud/eve", Owner: "eve"}, CreateDir{User: "eve", Path: "/cloud/eve/disks"},
		CreateVolume{User: Root, Path: "/cloud/eve/disks/spared", Size: gib}, DeleteUser{User: "eve"})
	for range 9 {
		s.do(AdvanceUserDeletion{User: "eve", Clock: sceneRecycleTime + 1})
	}

	for _, path := range []string{"/cloud/eve", "/cloud/eve/disks"} {
		if kept, err := s.State().directory(path); err != nil || kept.User != "cloud" {
			t.Errorf("%s: %+v, %v", path, kept, err)
		}
	}
}
