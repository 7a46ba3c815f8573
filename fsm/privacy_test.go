package fsm

import (
	"reflect"
	"regexp"
	"strings"
	"testing"
)

var identifiers = regexp.MustCompile(`[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}|/[\w/-]+`) // UUIDs and paths

// checkPrivacy fails if a refusal contains a path or a UUID that belongs to another user, unless
// the command supplied it.
func (p *player) checkPrivacy(c Command, refusal error) {
	field := reflect.ValueOf(c).FieldByName("User")
	if refusal == nil || !field.IsValid() || field.String() == Root {
		return
	}
	owners := make(map[string]string)
	for path, v := range p.m.volumes {
		owners[path] = v.user
	}
	for id, n := range p.m.snapshots {
		owners[id.String()] = n.of.user
	}
	for id, r := range p.m.reserved {
		owners[id.String()] = r.of.user
	}
	if restore, ok := c.(RestoreFile); ok {
		if v := p.m.volumes[restore.Path]; v != nil && v.user == restore.User {
			delete(owners, v.trash) // the user knows where the volume was
		}
	}
	command := string(Encode(c, oldestFormat))
	for _, name := range identifiers.FindAllString(refusal.Error(), -1) {
		supplied := strings.Contains(command, `"`+name+`"`) || strings.Contains(command, `"`+name+`/`)
		if owner, ok := owners[name]; ok && owner != field.String() && !supplied {
			p.t.Fatalf("%#v: the refusal %q reveals %s, which belongs to %s", c, refusal, name, owner)
		}
	}
}

// A user who names another user's object by path does not learn its UUID, and vice versa.
func TestRefusalsRevealNothing(t *testing.T) {
	t.Parallel()
	f := open(t)
	snapshot, disk := id(1), id(2)
	do(t, f, Upgrade{Format: Format}, CreateVolume{User: "ann", Path: "/secret", Size: gib}, CreateVolume{User: "bob", Path: "/b", Size: gib},
		CreateSnapshot{User: "ann", Path: "/secret", Name: "s", UUID: snapshot},
		Reserve{User: "ann", Path: "/secret", Machine: "m", Device: "d", UUID: disk})
	for _, c := range []Command{
		DeleteSnapshot{User: "bob", Path: "/secret", Name: "s"},
		DeleteSnapshot{User: "bob", UUID: snapshot, Path: "/b"},
		HoldSnapshot{User: "bob", Path: "/secret", Name: "s", Owner: "o", Time: 1},
		ReleaseSnapshot{User: "bob", Path: "/secret", Name: "s", Owner: "o"},
		Recover{User: "bob", Path: "/secret", Name: "s", UUID: id(3)},
		Recover{User: "bob", Snapshot: snapshot, Destination: "/b", UUID: id(3)},
		Clone{User: "bob", Snapshot: snapshot, Destination: "/c", UUID: id(3)},
		Clone{User: "bob", Path: "/secret", Name: "s", Destination: "/c", UUID: id(3)},
		Reserve{User: "bob", Path: "/b", Machine: "m", Device: "e", After: disk, UUID: id(3)},
		Unreserve{User: "bob", UUID: disk},
		TakeOver{User: "bob", UUID: disk},
		MarkVolume{User: "bob", Reservation: disk},
	} {
		_, err := apply(t, f, c)
		if kind(t, err) != NotOwner {
			t.Fatalf("%#v: %v, want NotOwner", c, err)
		}
		for _, name := range identifiers.FindAllString(err.Error(), -1) {
			if !strings.Contains(string(Encode(c, oldestFormat)), name) {
				t.Errorf("%#v: the refusal %q reveals %s", c, err, name)
			}
		}
	}
}
