package fsm

import (
	"strings"
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// saveWith saves an image with some guests, or else with the inherited ones.
func (s jobScene) saveWith(guests ...string) Snapshot {
	begin := newDraft()
	begin.With, begin.Keep = guests, 10
	return s.save(begin)
}

func (s jobScene) restoreMetadata() {
	s.reviveWith(Revive{Restore: true})
	s.do(VerifyVolumes{Records: []chunk.Liveness{{Volume: s.volume(cachePath).ID}}})
}

func shareWith(n Snapshot, guests ...string) ShareSnapshot {
	return ShareSnapshot{User: Root, UUID: n.UUID, With: guests, All: len(guests) == 0}
}

// Each case starts with an older image for db and web, and a newer one for db alone.
func TestWithdrawalAddsNoGuest(t *testing.T) {
	for name, c := range map[string]struct {
		change func(s jobScene, older, newer Snapshot)
		want   string // the guests of the next save
	}{
		"withdrawn": {func(s jobScene, older, newer Snapshot) {
			s.do(withdraw(newer))
			s.wantCopyOf("web", older)
		}, "db"},
		"two withdrawn": {func(s jobScene, _, newer Snapshot) { s.do(withdraw(s.saveWith("db", "web")), withdraw(newer)) }, "db"},
		"withdrawn again": {func(s jobScene, _, newer Snapshot) {
			s.do(withdraw(newer))
			s.do(withdraw(s.saveWith()))
		}, "db"},
		"older one for all": {func(s jobScene, older, newer Snapshot) { s.do(shareWith(older), withdraw(newer)) }, "db"},
		"newer one for all": {func(s jobScene, _, newer Snapshot) { s.do(shareWith(newer), withdraw(newer)) }, "db web"},
		"newer one unshared": {func(s jobScene, _, newer Snapshot) {
			s.do(UnshareSnapshot{User: "ann", UUID: newer.UUID}, withdraw(newer))
		}, ""},
		"former guest named": {func(s jobScene, older, newer Snapshot) { s.do(withdraw(newer), shareWith(older, "web")) }, "db web"},
		"new guest named":    {func(s jobScene, older, newer Snapshot) { s.do(withdraw(newer), shareWith(older, "qa")) }, "db qa"},
		"shared with all":    {func(s jobScene, older, newer Snapshot) { s.do(withdraw(newer), shareWith(older)) }, "all"},
		"unshared": {func(s jobScene, older, newer Snapshot) {
			s.do(withdraw(newer), UnshareSnapshot{User: "ann", UUID: older.UUID, With: []string{"db"}})
		}, ""},
		"new owner": {func(s jobScene, _, newer Snapshot) {
			s.do(withdraw(newer), ChangeOwner{Path: cachePath, Owner: "bob"}, ChangeOwner{Path: cachePath, Owner: "ann"})
		}, ""},
		"metadata restored": {func(s jobScene, older, newer Snapshot) {
			s.do(withdraw(newer))
			s.restoreMetadata()
			s.do(ConfirmImage{User: "ann", Path: cachePath, UUID: uuid.New()})
		}, "db suspended"},
		"older one confirmed": {func(s jobScene, older, _ Snapshot) {
			s.restoreMetadata()
			s.do(ConfirmImage{User: "ann", Path: cachePath, Name: older.Name, UUID: uuid.New()}, AcceptRestoredAccess{})
		}, "db"},
	} {
		t.Run(name, func(t *testing.T) {
			s := newJobScene(t)
			older := s.saveWith("db", "web")
			c.change(s, older, s.saveWith("db"))

			share := s.saveWith().Share
			words := share.Users
			if share.All {
				words = append(words, "all")
			}
			if share.Suspended {
				words = append(words, "suspended")
			}
			if got := strings.Join(words, " "); got != c.want {
				t.Errorf("the next image is shared with %q, want %q", got, c.want)
			}
		})
	}
}

// The log of version 0.13.0 must replay unchanged.
func TestWithdrawalBeforeHeirs(t *testing.T) {
	s := newJobSceneIn(t, heirsFormat-1)
	s.saveWith("db", "web")
	s.wantWarning(withdraw(s.saveWith("db")), `takes its guests from an older image, so it is also shared with "web",`)
	s.wantCopyOf("web", s.saveWith())
}
