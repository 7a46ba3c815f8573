package fsm

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A branch is a scene in which the guest bob has the clone /pr of ann's /gold@v1.
type branch struct {
	*scene
	resets uint64
}

var (
	shareV1   = ShareSnapshot{User: "ann", Path: "/gold", Name: "v1", With: []string{"bob"}}
	takeV2    = CreateSnapshot{User: "ann", Path: "/gold", Name: "v2", UUID: id(41)}
	shareV2   = ShareSnapshot{User: "ann", UUID: takeV2.UUID, With: []string{"bob"}}
	retireV1  = DeleteSnapshot{User: "ann", Path: "/gold", Name: "v1", Deferred: true}
	cloneAsPR = Clone{User: "bob", Path: "/gold", Name: "v1", Destination: "/pr", Lazy: true, UUID: id(40)}
	toV2      = ResetClone{To: NamedSnapshot{"/gold", "v2"}}
)

func newBranch(t *testing.T, clone Clone) *branch {
	b := &branch{scene: &scene{t: t, Trial: NewTrial()}}
	b.newCluster()
	b.must(shareV1, clone)
	return b
}

func (b *branch) must(commands ...Command) {
	b.t.Helper()
	b.do(commands...)
	if b.refusal != nil {
		b.t.Fatal(b.refusal)
	}
}

func (b *branch) at(path string) Volume {
	b.t.Helper()
	v, err := b.State().Volume(Root, path)
	if err != nil {
		b.t.Fatal(err)
	}
	return v
}

func (b *branch) flatten() {
	b.must(Flatten{User: "bob", Path: "/pr"}, FlattenDone{Volume: b.at("/pr").ID})
}

// complete fills in the fields with which c names the present /pr.
func (b *branch) complete(c ResetClone) ResetClone {
	b.resets++
	c.Path, c.Volume, c.UUID = "/pr", b.at("/pr").FirstID(), id(100+b.resets)
	if c.User == "" {
		c.User = "bob"
	}
	return c
}

// reset returns the new clone.
func (b *branch) reset(c ResetClone) Volume {
	b.t.Helper()
	b.must(b.complete(c))
	b.checkInvariants()
	return b.at("/pr")
}

// wantRefusal checks that a reset is refused, and changes no record.
func (b *branch) wantRefusal(c ResetClone, want Kind, text string) {
	b.t.Helper()
	before := contents(b.State())
	_, err := b.Apply(b.complete(c))
	if err == nil || kind(b.t, err) != want || !strings.Contains(err.Error(), text) {
		b.t.Fatalf("got %v, want %s with %q", err, kindNames[want], text)
	}
	if diff := cmp.Diff(before, contents(b.State())); diff != "" {
		b.t.Errorf("the refusal has changed the state:\n%s", diff)
	}
}

func TestResetKeepsTheSettings(t *testing.T) {
	t.Parallel()
	readOnly := cloneAsPR
	readOnly.ReadOnly, readOnly.Label, readOnly.Size, readOnly.ExpiresIn = true, "pr", 3*gib, 2*sceneHour
	b := newBranch(t, readOnly)
	b.must(SetSchedule{User: "bob", Path: "/pr", Every: sceneHour, Keep: "3"}, ExpectBackup{User: "bob", Path: "/pr", MaxAge: NoBackup},
		LimitVolume{User: Root, Path: "/pr", Limit: chunk.Limit{IOPS: 500, Bandwidth: 8 << 20, Burst: 9}},
		LowerLimit{User: "bob", Path: "/pr", IOPS: 100, Adjustable: true},
		LimitVolume{User: Root, Path: "/gold", Limit: chunk.Limit{IOPS: 900, Bandwidth: 2 << 20, Burst: 4}}, Tick{Clock: sceneHour})
	old := b.at("/pr")

	got := b.reset(ResetClone{User: Root, Time: 7})

	want := old
	want.ID, want.Time, want.Origin = old.ID+1, 7, got.Origin
	want.Schedule = &Schedule{Every: sceneHour, Keep: "3", Next: 7, Late: sceneHour}
	want.Limit = chunk.Limit{IOPS: 100, Bandwidth: 2 << 20, Burst: 4}
	want.Headroom.Binding = chunk.Limit{IOPS: 500, Bandwidth: 2 << 20, Burst: 4}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("the new clone (-want +got):\n%s", diff)
	}
	if deleted := b.State().volume(old.ID); deleted.Trash == nil || deleted.Trash.Path != "/pr" {
		t.Errorf("the old clone is not in the recycle bin: %+v", deleted)
	}
}

func TestResetKeepsAnExpiryDisposable(t *testing.T) {
	t.Parallel()
	disposable := cloneAsPR
	disposable.ExpiresIn, disposable.Disposable = 2*sceneHour, true
	b := newBranch(t, disposable)
	at := b.at("/pr").Expiry.At

	if got := b.reset(ResetClone{Clock: sceneHour}).Expiry; got != (Expiry{At: at, Disposable: true}) {
		t.Errorf("got %+v", got)
	}
	b.wantRefusal(ResetClone{Clock: at}, BadStatus, "has expired")
}

func TestResetFindsItsSource(t *testing.T) {
	t.Parallel()
	wantParent := func(t *testing.T, v Volume, n CreateSnapshot) {
		t.Helper()
		if v.Parent != n.UUID {
			t.Errorf("the clone reads from %s, want %s", v.Parent, n.Name)
		}
	}
	v1 := CreateSnapshot{Name: "v1", UUID: id(10)}

	t.Run("by UUID, after a flatten and a rename", func(t *testing.T) {
		b := newBranch(t, cloneAsPR)
		b.flatten()
		b.must(takeV2, shareV2, Rename{User: "ann", Path: "/gold", Destination: "/old"}, CreateVolume{User: "ann", Path: "/gold", Size: gib},
			CreateSnapshot{User: "ann", Path: "/gold", Name: "v1", UUID: id(42)}, shareV1)
		wantParent(t, b.reset(ResetClone{}), v1)
		wantParent(t, b.reset(ResetClone{Newest: true}), takeV2)
		wantParent(t, b.reset(ResetClone{}), takeV2)
		wantParent(t, b.reset(ResetClone{Snapshot: v1.UUID}), v1)
	})

	t.Run("hidden", func(t *testing.T) {
		b := newBranch(t, cloneAsPR)
		b.must(takeV2, shareV2, retireV1)
		b.wantRefusal(ResetClone{}, BadStatus, "--to")
		wantParent(t, b.reset(ResetClone{Newest: true}), takeV2)
	})

	t.Run("gone, and its name is used again", func(t *testing.T) {
		b := newBranch(t, cloneAsPR)
		b.flatten()
		b.must(retireV1)
		b.purge()
		again := CreateSnapshot{User: "ann", Path: "/gold", Name: "v1", UUID: id(42)}
		b.must(again, shareV1)
		b.wantRefusal(ResetClone{}, BadStatus, "--to")
		wantParent(t, b.reset(ResetClone{Newest: true}), again)
	})

	t.Run("no longer shared", func(t *testing.T) {
		b := newBranch(t, cloneAsPR)
		b.must(takeV2, UnshareSnapshot{User: "ann", UUID: v1.UUID}, Rename{User: "ann", Path: "/gold", Destination: "/secret"})
		for _, user := range []string{"bob", Root} {
			b.wantRefusal(ResetClone{User: user}, BadStatus, "/pr was cloned from a snapshot that is deleted or no longer shared: name a source")
			b.wantRefusal(ResetClone{User: user, Newest: true}, BadStatus, "/pr was cloned from a volume that is deleted, unknown or no longer shared: name a source")
			b.wantRefusal(ResetClone{User: user, Snapshot: takeV2.UUID}, NotOwner, "is not shared with bob")
		}
	})

	t.Run("the current content of a volume", func(t *testing.T) {
		b := newBranch(t, Clone{User: "ann", Path: "/gold", Destination: "/pr", Lazy: true, UUID: id(40), Hidden: id(43)})
		b.wantRefusal(ResetClone{User: "ann"}, BadStatus, "--to")
		wantParent(t, b.reset(ResetClone{User: "ann", Newest: true}), v1)
	})

	t.Run("a clone from before the upgrade", func(t *testing.T) {
		b := &branch{scene: &scene{t: t, Trial: NewTrial(), behind: Format - resetFormat + 1}}
		b.newCluster()
		b.must(shareV1, cloneAsPR, takeV2, shareV2, retireV1, Upgrade{Format: Format})
		if b.at("/pr").Origin.Volume != 0 {
			t.Error("the older format has recorded the source's volume")
		}
		wantParent(t, b.reset(ResetClone{Newest: true}), takeV2)
	})
}

// TestInterplay has the refusals for the states of its table.
func TestResetRefusesWhatItCannotKeep(t *testing.T) {
	t.Parallel()
	other := func(c CreateVolume) []Command {
		c.User, c.Path, c.Size = "bob", "/other", gib
		return []Command{c, CreateSnapshot{User: "bob", Path: "/other", Name: "s", UUID: id(42)}}
	}
	toOther := ResetClone{To: NamedSnapshot{"/other", "s"}}

	for name, c := range map[string]struct {
		before []Command
		reset  ResetClone
		kind   Kind
		text   string
	}{
		"encryption":    {other(CreateVolume{Encrypted: true}), toOther, Unsupported, "is not encrypted"},
		"no encryption": {[]Command{SetEncrypted{User: "bob", Path: "/pr", Encrypted: true}}, ResetClone{}, Unsupported, "/pr is encrypted"},
		"pool":          {other(CreateVolume{Pool: "fast"}), toOther, Unsupported, "is in pool fast"},
		"claim":         {[]Command{SetPersistentVolume{User: "bob", Path: "/pr", Record: PersistentVolume{Claim: "c"}}}, ResetClone{}, BadStatus, "Kubernetes"},
		"own snapshot": {
			[]Command{CreateSnapshot{User: "bob", Path: "/pr", Name: "s", UUID: id(42), MadeBy: ByBackup}},
			ResetClone{Snapshot: id(42)}, Unsupported, "its own snapshot",
		},
		"no clone": {
			[]Command{Delete{User: "bob", Path: "/pr"}, CreateVolume{User: "bob", Path: "/pr", Size: gib}},
			ResetClone{Snapshot: id(10)}, Unsupported, "not created as a clone",
		},
		"two sources":   {nil, ResetClone{Snapshot: id(10), Newest: true}, InvalidArgument, "one source"},
		"another owner": {nil, ResetClone{User: "ann"}, NotOwner, "does not belong to ann"},
	} {
		t.Run(name, func(t *testing.T) {
			b := newBranch(t, cloneAsPR)
			b.must(c.before...)
			b.wantRefusal(c.reset, c.kind, c.text)
		})
	}
}

func TestResetNeedsTheRightToTheDirectory(t *testing.T) {
	t.Parallel()
	b := newBranch(t, cloneAsPR)
	b.must(CreateDir{User: "ann", Path: "/ann"}, Rename{User: Root, Path: "/pr", Destination: "/ann/pr"})
	c := ResetClone{User: "bob", Path: "/ann/pr", Volume: b.at("/ann/pr").ID, UUID: id(42)}

	if _, err := b.Apply(c); kind(t, err) != NotOwner {
		t.Errorf("the owner gets %v", err)
	}
	c.User = Root
	b.must(c)
	if v := b.at("/ann/pr"); v.User != "bob" || v.ID == c.Volume {
		t.Errorf("after the reset by root: %+v", v)
	}
}

func TestResetCountsOnlyGrowth(t *testing.T) {
	t.Parallel()
	b := newBranch(t, cloneAsPR)
	b.must(SetQuota{User: "bob", Quota: gib}, Extend{User: "ann", Path: "/gold", Size: 2 * gib}, takeV2, shareV2)

	b.reset(ResetClone{})
	b.wantRefusal(toV2, OverQuota, "1 GiB more")

	b.must(SetQuota{User: "bob", Quota: 2 * gib})
	for _, c := range []ResetClone{toV2, {Snapshot: id(10)}} {
		if v := b.reset(c); v.Size != 2*gib || b.State().account("bob").Size != 2*gib {
			t.Errorf("the clone has %d bytes, and its owner %+v", v.Size, b.State().account("bob"))
		}
	}

	b.must(LimitSpace{User: "bob", Quota: gib}, NoteSpace{Users: []Taken{{"bob", gib}}})
	b.wantRefusal(ResetClone{}, OverQuota, "disk space")
}

func TestResetWaitsForALostClient(t *testing.T) {
	t.Parallel()
	b := newBranch(t, cloneAsPR)
	b.must(Attach{Path: "/pr"})
	if _, obstacle := b.State().ObstacleTo(b.complete(ResetClone{})); len(obstacle.Clients) != 1 {
		t.Errorf("the leader would not wait for the client: %+v", obstacle)
	}

	b.must(Detach{Attachment: 1, Clock: sceneHour}, SetExpiry{User: "bob", Path: "/pr"})
	b.wantRefusal(ResetClone{Clock: sceneHour + reconnectTime - 1}, Occupied, "may reconnect")
	b.reset(ResetClone{Clock: sceneHour + reconnectTime})

	b.must(Attach{Path: "/pr"}, Detach{Attachment: 2, Clock: sceneHour, Closed: true})
	b.reset(ResetClone{Clock: sceneHour})
}

// Each of these commands removes a clone's expiry, whose record also has the time of the lost client.
func TestResetRemembersALostClient(t *testing.T) {
	t.Parallel()
	for name, detour := range map[string]func(id chunk.VolumeID) []Command{
		"restore": func(id chunk.VolumeID) []Command {
			return []Command{Delete{User: "bob", Path: "/pr"}, RestoreFile{User: "bob", Path: join(RecycleBin, TrashName("pr", id))}}
		},
		"protection": func(chunk.VolumeID) []Command {
			return []Command{ProtectVolume{Path: "/pr", Protect: true}, ProtectVolume{Path: "/pr"}}
		},
	} {
		t.Run(name, func(t *testing.T) {
			b := newBranch(t, cloneAsPR)
			b.must(Attach{Path: "/pr"}, Detach{Attachment: 1, Clock: sceneHour})
			b.must(detour(b.at("/pr").ID)...)
			b.wantRefusal(ResetClone{Clock: sceneHour}, Occupied, "may reconnect")
		})
	}
}

// The server dies before its reply. No retry may discard the new clone.
func TestRepeatedResetKeepsTheNewClone(t *testing.T) {
	t.Parallel()
	b := newBranch(t, cloneAsPR)
	first := Once{RequestKey: RequestKey{User: "bob", Key: "k"}, Command: b.complete(ResetClone{})}
	b.must(first)
	fresh := b.at("/pr")

	withoutID := b.complete(ResetClone{})
	withoutID.Volume = 0
	for want, c := range map[Kind]Command{Exists: first, BadStatus: first.Command, InvalidArgument: withoutID} {
		if _, err := b.Apply(c); kind(t, err) != want || b.at("/pr").ID != fresh.ID {
			t.Errorf("%+v: got %v, want %s", c, err, kindNames[want])
		}
	}
	if receipt, err := b.State().Receipt(first.RequestKey); err != nil || receipt.Clone != fresh.ID {
		t.Errorf("the receipt is %+v, %v", receipt, err)
	}
}
