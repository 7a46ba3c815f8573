package fsm

import (
	"testing"

	"github.com/google/uuid"
	"github.com/localsnap/localsnap/chunkserver/chunk"
)

func (m *model) createSnapshots(c CreateSnapshots) (Kind, func(any)) {
	var volumes []*mVolume
	var done []*mSnapshot
	for _, member := range c.Members {
		v, k := m.live(c.User, member.Path)
		if k != 0 {
			return k, nil
		}
		for _, other := range volumes {
			if v == other {
				return InvalidArgument, nil
			}
		}
		volumes = append(volumes, v)
		if n := m.named(member.Path, member.Name); n != nil {
			done = append(done, n)
		}
	}
	for _, n := range done {
		if len(done) < len(volumes) || n.deleting || n.group == uuid.Nil || n.group != done[0].group {
			return Exists, nil
		}
	}
	if len(done) > 0 {
		return 0, func(any) {}
	}
	stale := Kind(0)
	for i, v := range volumes {
		if k := firstOf(m.afford(v.user, 0), m.freezable(v, c.Members[i].Writer, ByUser)); k == Stale {
			stale = k
		} else if k != 0 {
			return k, nil
		}
	}
	return stale, func(any) {
		for i, v := range volumes {
			m.take(v, mSnapshot{id: c.Members[i].UUID, name: c.Members[i].Name, group: c.Group})
		}
	}
}

// group applies a random CreateSnapshots of one or two volumes.
func (p *player) group() {
	c := CreateSnapshots{User: p.user(), Time: p.time, Group: p.uuid()}
	for range 1 + p.intn(2) {
		member := Member{Path: p.existing(p.intn(10) == 0), Name: p.name(), UUID: p.uuid()}
		member.Writer = p.writer(member.Path)
		p.f.View(func(s *State) error {
			v, _ := s.Volume(Root, member.Path)
			member.Left = v.Left
			return nil
		})
		c.Members = append(c.Members, member)
	}
	p.expect(c)(p.m.createSnapshots(c))
}

// A group snapshot is consistent only if no volume had another writer between the first cut and the
// command.
func TestGroupIsStaleAfterAnotherWriter(t *testing.T) {
	t.Parallel()
	f := open(t)
	do(t, f, Upgrade{Format: Format}, CreateVolume{User: "ann", Path: "/log", Size: gib}, CreateVolume{User: "ann", Path: "/data", Size: gib})
	data := do(t, f, Attach{Path: "/data", Gateway: "g"}).(Grant)
	c := CreateSnapshots{User: "ann", Group: id(1), Members: []Member{
		{Path: "/log", Name: "s", UUID: id(2), Left: volume(t, f, "/log").Left},
		{Path: "/data", Name: "s", UUID: id(3), Left: volume(t, f, "/data").Left, Writer: chunk.Token{Attachment: data.Token.Attachment, Seq: data.Token.Seq + 1}},
	}}
	log := do(t, f, Attach{Path: "/log", Gateway: "h"}).(Grant)
	for range 2 {
		if _, err := apply(t, f, c); kind(t, err) != Stale {
			t.Errorf("/log has or had another writer: %v, want Stale", err)
		}
		do(t, f, Detach{Attachment: log.Attachment.ID, Seq: log.Token.Seq})
	}
	c.Members[0].Left = volume(t, f, "/log").Left
	if made := do(t, f, c).([]Snapshot); len(made) != 2 || made[1].Path != "/data" {
		t.Errorf("group snapshot = %+v, want two snapshots", made)
	}
	if again := do(t, f, c).([]Snapshot); len(again) != 2 || again[0].UUID != id(2) {
		t.Errorf("retry returned %+v, want the same two snapshots", again)
	}
}
