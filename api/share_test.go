package api

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/url"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/internal/access"
	"github.com/localsnap/localsnap/api/internal/arguments"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// newShareWorld returns a world with the snapshot /gold@v1 of ann. The data tokens of ann and bob are their names.
func newShareWorld(t *testing.T) *tokenWorld {
	w := newTokenWorld(t)
	for _, user := range []string{"ann", "bob"} {
		w.must(t, fsm.CreateToken{Token: fsm.Token{Hash: sha256.Sum256([]byte(user)), User: user, Data: true}})
	}
	w.expect("ann", "CreateFile&User=ann&File=/gold&Size=1", succeeds)
	w.expect("ann", "CreateSnapshot&User=ann&File=/gold&Name=v1", succeeds)
	return w
}

func TestSharingNeedsTheRightToData(t *testing.T) {
	w := newShareWorld(t)
	w.expect("boss", "CreateToken&For=ann&Hash="+hashOfSecret("plain"), succeeds)
	w.expect("plain", "ShareSnapshot&User=ann&File=/gold&Name=v1&All=1", "token create --data")
	w.expect("bob", "ListShares&User=bob", `"TotalCount":0`)
	w.expect("boss", "ShareSnapshot&User=ann&File=/gold&Name=v1&All=1", succeeds)
	w.expect("plain", "UnshareSnapshot&User=ann&File=/gold&Name=v1", succeeds)
}

// Each of these requests leads to a new image, which the guests of the previous one can read.
func TestNewImagesNeedTheRightToData(t *testing.T) {
	w := newShareWorld(t)
	w.expect("boss", "CreateToken&For=ann&Hash="+hashOfSecret("plain"), succeeds)
	w.expect("plain", "EnableImages&User=ann&File=/gold", succeeds)
	w.expect("plain", "BeginDraft&User=ann&File=/gold&Machine=m&Device=d&ExpiresIn=60", "token create --data")
	w.expect("plain", "ConfirmImage&User=ann&File=/gold&Current=1", "token create --data")
	w.expect("plain", "ConfirmImage&User=ann&File=/gold&Name=v1", succeeds)

	draft := uuid.New()
	w.must(t, fsm.BeginDraft{User: "ann", Path: "/gold", Machine: "m", Device: "d", UUID: draft, ExpiresIn: 1 << 40})
	w.expect("plain", "SaveDraft&User=ann&UUID="+draft.String(), "token create --data")
	w.expect("ann", "SaveDraft&User=ann&UUID="+draft.String(), succeeds)
}

func TestChangesOfSharesLeaveNotes(t *testing.T) {
	w := newShareWorld(t)
	for _, request := range []string{
		"ShareSnapshot&With.1=bob&With.2=ci", "ShareSnapshot&With.1=ci", "UnshareSnapshot&With.1=eve", "UnshareSnapshot&With.1=ci", "UnshareSnapshot",
	} {
		w.expect("ann", request+"&User=ann&File=/gold&Name=v1", succeeds)
	}

	var got []string
	w.fsm.View(func(s *fsm.State) error {
		for _, e := range s.Events() {
			if e.Actor == "ann" {
				got = append(got, strings.TrimPrefix(e.What, "snapshot /gold@v1 "))
			}
		}
		return nil
	})
	if want := []string{"was shared with bob, ci", "is no longer shared with ci", "is no longer shared with any user"}; !slices.Equal(got, want) {
		t.Errorf("the notes are %q, want %q", got, want)
	}
}

// A sharing has the objects of an owner and a guest.
type sharing struct {
	*tokenWorld
	secrets    map[string][]string // by user: the texts that the other one must not learn
	paths, ids []string            // of both users
}

func newSharing(t *testing.T) *sharing {
	w := &sharing{
		tokenWorld: newShareWorld(t),
		secrets:    map[string][]string{"ann": {"ann-"}, "bob": {"bob-"}},
		paths:      []string{"/gold", "/gold", "/gold", "/ann-clone", "/bob-live", "/new"},
	}
	secretID := func(user string) uuid.UUID {
		id := uuid.New()
		w.secrets[user] = append(w.secrets[user], id.String())
		w.ids = append(w.ids, id.String())
		return id
	}

	for _, name := range []string{"v1", "v2"} {
		n := w.must(t, fsm.CreateSnapshot{User: "ann", Path: "/gold", Name: name, UUID: uuid.New()}).(fsm.Snapshot)
		w.must(t, fsm.ShareSnapshot{User: "ann", UUID: n.UUID, With: []string{"bob", "ann-friend"}})
		w.ids = append(w.ids, n.UUID.String())
	}
	for _, c := range []fsm.Command{
		fsm.HoldSnapshot{User: "ann", Path: "/gold", Name: "v1", Owner: "ann-hold", Time: 1e6},
		fsm.CreateSnapshot{User: "ann", Path: "/gold", Name: "ann-private", UUID: secretID("ann")},
		fsm.LabelVolume{User: "ann", Path: "/gold", Label: "ann-label"},
		fsm.Clone{User: "ann", Path: "/gold", Name: "v1", Destination: "/ann-clone", Lazy: true, UUID: secretID("ann")},
		fsm.Reserve{User: "ann", Path: "/ann-clone", Machine: "ann-machine", Device: "d", UUID: secretID("ann")},
		fsm.Clone{User: "bob", Path: "/gold", Name: "v1", Destination: "/bob-live", Lazy: true, UUID: secretID("bob")},
		fsm.CreateSnapshot{User: "bob", Path: "/bob-live", Name: "bob-private", UUID: secretID("bob")},
		fsm.Reserve{User: "bob", Path: "/bob-live", Machine: "bob-machine", Device: "d", UUID: secretID("bob")},
		fsm.Clone{User: "bob", Path: "/gold", Name: "v2", Destination: "/bob-deleted", Lazy: true, UUID: secretID("bob")},
	} {
		w.must(t, c)
	}

	w.paths = append(w.paths, fsm.RecycleBin+"/"+fsm.TrashName("bob-deleted", w.volume(t, "/bob-deleted").ID))
	w.must(t, fsm.Delete{User: "bob", Path: "/bob-deleted"})
	return w
}

// randomQuery returns parameters for an action that name objects of either user.
func (w *sharing) randomQuery(r *rand.Rand, action string) url.Values {
	names := []string{"v1", "v2", "ann-private", "bob-private", "new"}
	choices := map[string][]string{
		"File": w.paths, "Destination": w.paths, "Source": slices.Concat(w.paths, w.ids), "Dir": {"/", fsm.RecycleBin},
		"Name": names, "UUID": w.ids, "Parent": w.ids, "Base": slices.Concat(names, w.ids),
		"Snapshot.1": append([]string{"/gold@new", "/bob-live@new"}, w.ids...), "With.1": {"eve"},
		"Size": {"1", "2"}, "Every": {"60"}, "Keep": {"1"}, "Record": {"{}"}, "Limit": {"99"},
	}
	query := url.Values{}
	choose := func(name string) {
		query.Set(name, "1")
		if values := choices[name]; values != nil {
			query.Set(name, values[r.IntN(len(values))])
		}
	}

	for _, p := range actionNamed(action).Parameters {
		name := p.Name()
		if p.Type.Kind() == reflect.Slice {
			name += ".1"
		}
		matters := choices[name] != nil || p.Type.Kind() == reflect.Bool
		if matters && r.IntN(2) == 0 {
			choose(name)
		}
	}

	for _, name := range actionNamed(action).Missing(arguments.ParseCurve(query.Encode())) {
		choose(name)
	}
	query.Del("User")
	return query
}

// property returns all that a user stores.
func (w *sharing) property(user string) (records string) {
	w.fsm.View(func(s *fsm.State) error {
		for v := range s.Volumes() {
			if v.User != user {
				continue
			}
			snapshots, _, _ := s.Snapshots(fsm.SnapshotFilter{Path: v.Path, Made: true}, fsm.Page{Limit: 99})
			text, _ := json.Marshal([]any{v, snapshots})
			records += string(text) + "\n"
		}
		return nil
	})
	return records
}

// hasClone reports whether a user has a volume that reads from one of the snapshots.
func (w *sharing) hasClone(user string, snapshots []string) (found bool) {
	w.fsm.View(func(s *fsm.State) error {
		for v := range s.Volumes() {
			if v.User == user && slices.Contains(snapshots, v.Parent.String()) {
				found = true
			}
		}
		return nil
	})
	return found
}

// randomRequests returns several requests for each action that a user may call, in a random order.
func (w *sharing) randomRequests(r *rand.Rand, other string) (requests []string) {
	const repeats = 12
	for _, action := range slices.Repeat(actionNames(), repeats) {
		if !actionNamed(action).Rights.Include(access.Owners) {
			continue
		}
		query := w.randomQuery(r, action)

		// The user's own objects must not get a secret as their name.
		storesName := slices.Contains([]string{"CreateSnapshot", "SnapshotGroup", "EnableImages", "CreateStandby", "BeginUpdate", "CommitUpdate"}, action)
		inName := func(secret string) bool { return strings.Contains(query.Get("Name")+query.Get("Source"), secret) }
		if !storesName || !slices.ContainsFunc(w.secrets[other], inName) {
			requests = append(requests, action+"&"+query.Encode())
		}
	}

	r.Shuffle(len(requests), func(i, j int) { requests[i], requests[j] = requests[j], requests[i] })
	return requests
}

// cloneAndDeleteAll returns the requests that random ones rarely hit: they list the clones, and then clone and delete each snapshot.
func (w *sharing) cloneAndDeleteAll() (requests []string) {
	requests = []string{"Children&File=/gold", "GetFamily&File=/gold", "GetFamily&File=/bob-live"}
	for i, id := range w.ids {
		requests = append(requests, fmt.Sprintf("Clone&Source=%s&Lazy=1&Destination=/copy%d", id, i), fmt.Sprint("DeleteFile&File=/copy", i),
			"DeleteSnapshot&Held=1&UUID="+id, "DeleteSnapshot&Held=1&Deferred=1&UUID="+id)
	}
	return requests
}

// send sends requests as user, and checks that none reveals, changes or clones the objects of other.
func (w *sharing) send(requests []string, user, other string) {
	handler, secrets := w.service.routes(), w.secrets[other]
	before := w.property(other)
	succeeded := 0
	for _, query := range requests {
		target := servicePath + "?Version=1&User=" + user + "&Action=" + query
		request := httptest.NewRequest(http.MethodGet, target, nil)
		request.Header.Set("Authorization", bearer+user)
		reply := body(w.t, do(handler, request))
		succeeded += strings.Count(reply, succeeds)
		for _, secret := range secrets {
			echoed := strings.Contains(target, secret) && !strings.Contains(reply, succeeds)
			if strings.Contains(reply, secret) && !echoed {
				w.t.Fatalf("%s reveals %s: %s", target, secret, reply)
			}
		}
		if after := w.property(other); after != before {
			w.t.Fatalf("%s has changed the objects of %s:\n%s", target, other, cmp.Diff(before, after))
		}
		if w.hasClone(user, secrets) {
			w.t.Fatalf("%s has cloned a snapshot that is not shared", target)
		}
	}

	if succeeded < len(requests)/10 {
		w.t.Errorf("only %d of %d requests have succeeded, so the test shows little", succeeded, len(requests))
	}
}

func TestNeitherSideOfAShareReachesTheOther(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	for user, other := range map[string]string{"ann": "bob", "bob": "ann"} {
		for stream := range uint64(3) {
			t.Run(fmt.Sprint(user, stream), func(t *testing.T) {
				w := newSharing(t)
				if stream == 0 {
					w.send(w.cloneAndDeleteAll(), user, other)
				}
				w.send(w.randomRequests(testseed.Rand(t, stream), other), user, other)
			})
		}
	}
}

// A share grants no action that TestRights reserves for the owner, except for listing and cloning the snapshot.
func TestGuestMayOnlyListAndClone(t *testing.T) {
	w := newShareWorld(t)
	things := belongings(t, w.world, "ann")
	w.expect("ann", things.Replace("ShareSnapshot&User=ann&UUID={snapshot}&All=1"), succeeds)

	for _, about := range aboutThings {
		want := `"Code":"-7"`
		for _, allowed := range []string{"GetFileSnapshotInfo&", "Clone&File=", "Clone&Source={snapshot}"} {
			if strings.HasPrefix(about, allowed) {
				want = succeeds
			}
		}
		w.expect("bob", things.Replace(about)+"&User=bob", want)
	}
	w.expect("bob", things.Replace("GetChangedRanges&User=bob&File=/another&Base={snapshot}"), `"Code":"-7"`)
	w.expect("bob", things.Replace("CreateReservation&User=bob&File={volume}&Name=s&Machine=m&Device=e"), `"Code":"-7"`)
}

func TestPageSharesASnapshot(t *testing.T) {
	w := newShareWorld(t)
	owner, guest := browse(t, w.world), browse(t, w.world)
	owner.submit("/login", "token", "ann")
	guest.submit("/login", "token", "bob")
	const image = "?File=/gold&Name=v1"

	_, text, _ := owner.submit("/do/share"+image, "File", "/gold", "Name", "v1", "With", "bob, <i>ci")
	checkPage(t, "the shared volume", text, []string{"Snapshot shared.", "&lt;i&gt;ci", "/do/unshare"}, []string{"<i>"})
	_, text, _ = guest.get("/shares")
	checkPage(t, "the guest's list", text, []string{"/do/clone-shared"}, []string{"&gt;ci", "/do/unshare"})
	_, text, _ = guest.submit("/do/clone-shared"+image, "File", "/gold", "Name", "v1", "Destination", "/bobs", "ExpiresIn", "0")
	checkPage(t, "the clone", text, []string{"Clone created."}, nil)

	_, text, _ = owner.submit("/do/unshare"+image, "File", "/gold", "Name", "v1", "With", "bob")
	checkPage(t, "the ended share", text, []string{"other users have 1 clone", "&gt;ci"}, []string{"bob"})
	_, text, _ = owner.get("/do/delete-snapshot" + image)
	checkPage(t, "the deletion", text, []string{"not possible, because other users have 1 clone"}, []string{"bob"})
}
