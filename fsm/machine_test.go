package fsm

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

func profile(name string) Profile {
	return Profile{Name: name, Roles: []string{"gateway"}, Addresses: []string{"10.0.0.2", "fd00::2", name + ".example"}}
}

func invite(hash byte, name string) CreateJoinToken {
	return CreateJoinToken{Hash: TokenHash{hash}, Profile: profile(name), Time: 1, Expires: 10}
}

func enroll(hash byte, key string) EnrollMachine {
	return EnrollMachine{Hash: TokenHash{hash}, Key: key, Time: 2, Expires: 100}
}

func wantRevoked(t *testing.T, f *FSM, want ...string) {
	t.Helper()
	if got := ask(t, f, func(s *State) ([]string, error) { return s.RevokedKeys(), nil }); !slices.Equal(got, want) {
		t.Errorf("the revoked keys are %q, want %q", got, want)
	}
}

func TestJoinTokenIsSingleUse(t *testing.T) {
	t.Parallel()
	f := open(t)
	refused(t, f, enroll(1, "a"), NotExist)
	do(t, f, invite(1, "m"))
	refused(t, f, invite(1, "other"), Exists)
	refused(t, f, EnrollMachine{Hash: TokenHash{1}, Key: "a", Time: 10}, NotExist)
	if m := do(t, f, enroll(1, "a"), enroll(1, "a")).(Machine); !m.equal(profile("m")) {
		t.Errorf("enrolled as %+v", m)
	}
	do(t, f, invite(1, "m")) // a retry does not reset the token
	refused(t, f, enroll(1, "b"), BadStatus)
	wantRevoked(t, f)
}

func TestRevokeMachine(t *testing.T) {
	t.Parallel()
	f := open(t)
	renew := func(key string, now uint64) Command {
		return RecordCertificate{Key: key, Profile: profile("m"), Time: now, Expires: now + 100}
	}
	do(t, f, invite(1, "m"), enroll(1, "a"), invite(2, "n"), enroll(2, "b"), renew("a", 3))
	do(t, f, invite(3, "m"), enroll(3, "c")) // replaces the first machine
	wantRevoked(t, f, "a")
	refused(t, f, renew("a", 4), BadStatus)
	refused(t, f, enroll(1, "a"), BadStatus)

	do(t, f, invite(4, "m"), RevokeMachine{Name: "m", Until: 500}, RevokeMachine{Name: "m", Until: 500})
	wantRevoked(t, f, "a", "c")
	refused(t, f, renew("c", 4), BadStatus)
	refused(t, f, enroll(4, "d"), NotExist)
	refused(t, f, RevokeMachine{Name: "unknown"}, NotExist)

	do(t, f, renew("e", 200)) // drops the machines whose certificates have expired
	wantRevoked(t, f, "c")
}

func TestReviveVoidsJoinTokens(t *testing.T) {
	t.Parallel()
	f := open(t)
	for i := range 3 {
		do(t, f, RegisterChunkserver{Store: id(uint64(i + 1)), Address: fmt.Sprint("h", i, ":1"), Incarnation: 1})
	}
	do(t, f, CreatePool{Name: DefaultPool, Copysets: []chunk.Copyset{config(1, "1:i", "2:i", "3:i")}})
	do(t, f, invite(1, "m"), invite(2, "n"), enroll(2, "b"), Revive{Time: 1 << 50, Chunkservers: 3})
	refused(t, f, enroll(1, "a"), NotExist)
	refused(t, f, enroll(2, "b"), NotExist)
	if machines := ask(t, f, func(s *State) ([]Machine, error) { return s.Machines(), nil }); len(machines) != 1 {
		t.Errorf("machines after the restore: %+v", machines)
	}
}

func TestInvalidProfiles(t *testing.T) {
	t.Parallel()
	f := open(t)
	for _, change := range []func(*Profile){
		func(p *Profile) { p.Name = "" },
		func(p *Profile) { p.Name = "a b" },
		func(p *Profile) { p.Name = strings.Repeat("a", 64) },
		func(p *Profile) { p.Roles = nil },
		func(p *Profile) { p.Roles = []string{"admin"} },
		func(p *Profile) { p.Roles = []string{"server", "server"} },
		func(p *Profile) { p.Addresses = nil },
		func(p *Profile) { p.Addresses = []string{"*.example"} },
		func(p *Profile) { p.Addresses = []string{"10.0.0.2:5555"} },
		func(p *Profile) { p.Addresses = slices.Repeat([]string{"a"}, maxAddresses+1) },
	} {
		c := invite(1, "m")
		change(&c.Profile)
		refused(t, f, c, InvalidArgument)
	}
}

func TestJoinTokensAreLimited(t *testing.T) {
	t.Parallel()
	f := open(t)
	if err := f.committed().update(func(s *State) error {
		for i := range maxJoinTokens {
			put(s, JoinToken{Hash: TokenHash{0, byte(i >> 8), byte(i)}, Profile: profile(fmt.Sprint("m", i)), Expires: 10})
		}
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	refused(t, f, invite(1, "m"), BadStatus)
	do(t, f, CreateJoinToken{Hash: TokenHash{1}, Profile: profile("m"), Time: 10, Expires: 20})
	if tokens := ask(t, f, func(s *State) ([]JoinToken, error) { return s.JoinTokens(), nil }); len(tokens) != 1 {
		t.Errorf("%d tokens are left after the others have expired", len(tokens))
	}
}
