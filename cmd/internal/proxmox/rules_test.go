package proxmox

import (
	"fmt"
	"io"
	"os"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/localsnap/localsnap/api/client"
)

// The scenarios on a real cluster are in TestProxmox, in the package integration.

func nodeA(change func(*node)) node {
	n := node{name: "a", cluster: "c", members: map[string]bool{"a": true, "b": true}, quorate: true}
	n.nominal = guest{id: 100, node: "a"}
	change(&n)
	return n
}

func owner(*node)        {}
func elsewhere(n *node)  { n.nominal.node = "b" }
func migrating(n *node)  { n.nominal.migrating = true }
func isolated(n *node)   { n.quorate = false }
func noGuest(n *node)    { n.nominal.node = "" }
func unreadable(n *node) { n.unreadable = io.ErrUnexpectedEOF }

// unplugged makes the nominal guest list the volume as unusedN, and applies further changes.
func unplugged(changes ...func(*node)) func(*node) {
	return func(n *node) {
		n.unplugged = true
		for _, change := range changes {
			change(n)
		}
	}
}

// usedOn adds the guests 101, 102 and so on as users. Their nodes are words such as "a" and "b:migrating".
func usedOn(nodes string, change func(*node)) func(*node) {
	return func(n *node) {
		change(n)
		for i, word := range strings.Fields(nodes) {
			at, locked := strings.CutSuffix(word, ":migrating")
			n.users = append(n.users, guest{uint32(101 + i), at, locked})
		}
	}
}

// reservations parses words such as "b" and "c:waiting".
func reservations(text string) (all []client.Reservation) {
	for word := range strings.FieldsSeq(text) {
		machine, kind, _ := strings.Cut(word, ":")
		r := client.Reservation{Machine: machine, Purpose: clusterPurpose + "c", Readonly: kind == "reader", Doubtful: kind == "doubtful"}
		switch kind {
		case "waiting":
			r.After = "another"
		case "foreign":
			r.Purpose = clusterPurpose + "other"
		case "single":
			r.Purpose = nodePurpose + machine
		}
		all = append(all, r)
	}
	return all
}

func TestPlanActivation(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		node                    func(*node)
		own, others, from, want string
	}{
		{elsewhere, "", "", "", "attach"},
		{elsewhere, "", "", "b", "attach"},
		{elsewhere, "", "c b.example.com", "b", "pair b.example.com"},
		{elsewhere, "a", "b", "b", "pair b"},
		{elsewhere, "", "c", "b", "belongs to node b"},
		{elsewhere, "", "c b:waiting", "b", "belongs to node b"},
		{elsewhere, "a", "b c:foreign", "b", "its purpose"},
		{elsewhere, "a", "b", "", "attach"},
		{owner, "", "c:waiting b d", "", "end c, end d, take over"},
		{owner, "", "b:reader", "", "end b, attach"},
		{owner, "a", "b", "", "end b, attach"},
		{owner, "", "b:single", "", "take over"},
		{owner, "", "stranger:single", "", "its purpose"},
		{owner, "", "b c:foreign", "", "its purpose"},
		{owner, "a:doubtful", "", "", "take over"},
		{elsewhere, "a:doubtful", "", "", "attach"},
		{migrating, "a", "b", "", "attach"},
		{migrating, "", "b", "", "locked for a migration"},
		{isolated, "", "b", "", "no quorum"},
		{noGuest, "", "b", "", "take over"},
		{noGuest, "", "b:foreign", "", "its purpose"},
		{func(n *node) { noGuest(n); isolated(n) }, "", "b", "", "no quorum"},
		{func(n *node) { noGuest(n); unreadable(n) }, "", "b", "", "may be using it"},
		{usedOn("b", noGuest), "", "b", "", "guest 101 there"},
		{usedOn("c", noGuest), "", "b", "", "belongs to node c"},
		{elsewhere, "", "b", "", "belongs to node b"}, // the target of a disk move
		{unplugged(elsewhere), "", "b", "", "take over"},
		{unplugged(elsewhere), "", "b c:waiting", "", "end c, take over"},
		{unplugged(elsewhere), "a:doubtful", "", "", "attach"},
		{unplugged(elsewhere, isolated), "", "b", "", "no quorum"},
		{unplugged(elsewhere, migrating), "", "b", "", "belongs to node b"},
		{usedOn("c", unplugged(elsewhere)), "", "c", "", "guest 101 there"},
		{usedOn("a", noGuest), "", "b", "", "take over"},
		{usedOn("a", elsewhere), "", "b", "", "take over"},
		{usedOn("a c", owner), "", "b", "", "take over"},
		{usedOn("a", owner), "", "a", "", "take over"},
		{usedOn("a b", owner), "", "b.example.com", "", "guest 102 there"},
		{usedOn("a b", owner), "a", "b", "", "attach"},
		{usedOn("a b", owner), "a:doubtful", "", "", "attach"},
		{usedOn("c", owner), "", "b", "", "belongs to node c"},
		{usedOn("a c:migrating", owner), "", "b", "", "guest 102 is locked"},
		{usedOn("a", isolated), "", "b", "", "no quorum"},
		{usedOn("b:migrating", noGuest), "", "b c", "b", "pair b"},
		{usedOn("b:migrating c", noGuest), "", "b c", "b", "guest 102 there"},
		{unreadable, "", "b", "", "may be using it"},
		{unreadable, "", "", "", "attach"},
		{unreadable, "a:doubtful", "", "", "attach"},
		{unreadable, "", "b", "b", "pair b"},
	} {
		var own *client.Reservation
		if c.own != "" {
			own = &reservations(c.own)[0]
		}
		plan, err := nodeA(c.node).planActivation(own, reservations(c.others), c.from)
		got := ""
		for _, r := range plan.end {
			got += "end " + r.Machine + ", "
		}
		switch {
		case plan.pairWith != nil:
			got += "pair " + plan.pairWith.Machine
		case plan.takeOver:
			got += "take over"
		default:
			got += "attach"
		}
		if err == nil && got != c.want || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%+v with %q beside %q, from %q: %s, %v; want %s", nodeA(c.node), c.own, c.others, c.from, got, err, c.want)
		}
	}
}

func TestCheckClear(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		node    func(*node)
		others  string
		allowed bool
	}{
		{owner, "b", true}, {noGuest, "b", true}, {elsewhere, "b:reader", true}, {isolated, "", true},
		{owner, "b:foreign", false}, {elsewhere, "c:reader b", false}, {migrating, "b", false}, {isolated, "b", false},
		{func(n *node) { noGuest(n); isolated(n) }, "b", false},
		{unplugged(elsewhere), "b", true}, {unplugged(elsewhere, isolated), "b", false}, {usedOn("c", unplugged(elsewhere)), "b", false},
		{usedOn("a", noGuest), "b", true}, {usedOn("b", noGuest), "b", false}, {usedOn("a b", owner), "b:reader", false},
		{usedOn("c:migrating", noGuest), "b", false}, {unreadable, "b:reader", false}, {unreadable, "", true},
	} {
		if err := nodeA(c.node).checkClear(reservations(c.others)); (err == nil) != c.allowed {
			t.Errorf("%+v with %q: %v", nodeA(c.node), c.others, err)
		}
	}
}

// The storage has no client, so a request that passes the checks would panic.
func TestInvalidNames(t *testing.T) {
	t.Parallel()
	long := strings.Repeat("x", 256)
	for _, c := range [][3]string{
		{"", "vm-1-a"}, {"/", "vm-1-a"}, {"/d/..", "vm-1-a"}, {"/d/", "vm-1-a"}, {"/" + long, "vm-1-a"},
		{"/d", ""}, {"/d", "../vm-1-a"}, {"/d", "vm-1-a@s"}, {"/d", "vm-1-a\n"}, {"/d", "vm-1-" + long}, {"/d", fmt.Sprint("vm-", 1<<32, "-a")},
		{"/d", "vm-1-a", "s/t"}, {"/d", "vm-1-a", long},
	} {
		s := Storage{Dir: c[0], Notes: io.Discard}
		if _, err := s.Do(t.Context(), "show", Request{Volume: c[1], Snapshot: c[2]}); err == nil {
			t.Errorf("%q is accepted", c)
		}
	}
}

// The files are those of a node that is in no cluster, and has a container with a snapshot.
func TestReadNode(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	err := os.CopyFS(dir, fstest.MapFS{
		".members":                     {Data: []byte(`{"nodename": "a", "version": 0}`)},
		".vmlist":                      {Data: []byte(`{"version": 3, "ids": {"100": {"node": "a", "type": "lxc", "version": 2}, "101": {"node": "a", "type": "qemu"}}}`)},
		"nodes/a/lxc/100.conf":         {Data: []byte("#lock: migrate\nlock: backup\n\n[s]\nlock: migrate\n")},
		"nodes/a/qemu-server/101.conf": {Data: []byte("scsi0: ls:vm-100-disk-0\n")},
		"local":                        {},
	})
	if err != nil {
		t.Fatal(err)
	}
	s, v := Storage{ID: "ls", Config: dir}, volume{name: "vm-100-disk-0", guest: 100}
	if n, err := s.readNodeFor(v); err != nil || n.nominal != (guest{id: 100, node: "a"}) || n.principal().id != 101 || n.whyNotOwner() != "" || n.purpose() != "Proxmox VE node a" {
		t.Errorf("%+v, %v", n, err)
	}
	if err := os.Remove(dir + "/nodes/a/qemu-server/101.conf"); err != nil {
		t.Fatal(err)
	}
	if s.readGuests(v).unreadable == nil {
		t.Error("got no error for an unreadable configuration")
	}
	if _, err := readNode(t.TempDir()); err == nil {
		t.Error("got no error for an unmounted file system")
	}
}

func TestConfigNamesVolume(t *testing.T) {
	t.Parallel()
	s := Storage{ID: "ls"}
	reference := s.referenceTo(volume{name: "vm-9-disk-1", path: "/d/vm-9-disk-1"})
	for config, want := range map[string]bool{
		"scsi0: ls:vm-9-disk-1":                                    true,
		"scsi0: cache=none,file=ls:vm-9-disk-1,size=1G\n":          true,
		"mp0: volume=ls:base-8-disk-0/vm-9-disk-1,mp=/srv":         true,
		"scsi0: /dev/disk/by-localsnap/d/vm-9-disk-1":              true,
		"[old]\n[PENDING]\nscsi0: ls:vm-9-disk-1":                  true,
		"[pve:pending]\nmp0: ls:vm-9-disk-1":                       true,
		"[special:fleecing]\nfleecing-images: ls:a,ls:vm-9-disk-1": true,
		"scsi0: ls:vm-9-disk-10":                                   false,
		"scsi0: other-ls:vm-9-disk-1":                              false,
		"unused0: ls:vm-9-disk-1":                                  false,
		"#was: ls:vm-9-disk-1":                                     false,
		"[special]\nscsi0: ls:vm-9-disk-1":                         false,
		"[PENDING]\n[old]\nscsi0: ls:vm-9-disk-1":                  false,
	} {
		if got := parseConfig(config, reference).uses; got != want {
			t.Errorf("%q: got %v, want %v", config, got, want)
		}
	}
	for config, want := range map[string]bool{
		"unused12: ls:vm-9-disk-1":              true,
		"unused0: ls:base-8-disk-0/vm-9-disk-1": true,
		"unused0: ls:vm-9-disk-10":              false,
		"unused0: other:vm-9-disk-1":            false, // the source of a move to this storage
		"#unused0: ls:vm-9-disk-1":              false,
		"[old]\nunused0: ls:vm-9-disk-1":        false,
	} {
		if got := parseConfig(config, reference).unused; got != want {
			t.Errorf("%q: unused is %v, want %v", config, got, want)
		}
	}
}
