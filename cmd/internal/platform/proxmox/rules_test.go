package proxmox

import (
	"errors"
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
	n := node{name: "a", cluster: "c", members: map[string]bool{"a": true, "b": true}, quorate: true, guest: 100, guestAt: "a"}
	change(&n)
	return n
}

func owner(*node)       {}
func elsewhere(n *node) { n.guestAt = "b" }
func migrating(n *node) { n.migrating = true }
func isolated(n *node)  { n.quorate = false }
func noGuest(n *node)   { n.guestAt = "" }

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
		{noGuest, "", "b", "", "does not exist"},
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
	} {
		if err := nodeA(c.node).checkClear(reservations(c.others)); (err == nil) != c.allowed {
			t.Errorf("%+v with %q: %v", nodeA(c.node), c.others, err)
		}
	}
}

func TestCheckFilter(t *testing.T) {
	t.Parallel()
	for filter, hides := range map[string]bool{
		`["r|/dev/zd.*|","r|/dev/rbd.*|","r|/dev/nbd.*|"]`: true, `["a|^/dev/sd|","r|.*|"]`: true, `"r/nbd\\d*/"`: true,
		`["r|/dev/zd.*|","r|/dev/rbd.*|"]`: false, `["a|.*|","r|/dev/nbd.*|"]`: false, `"r|/dev/nbd0|"`: false,
		`["r|nbd|","a|.*|"]`: false, // LVM accepts the disk by its link
	} {
		err := checkFilter("global_filter="+filter, "/dev/disk/by-localsnap/d/vm-100-disk-0", false)
		if hides && err != nil || !hides && !errors.Is(err, errLVM) {
			t.Errorf("%s: %v", filter, err)
		}
	}
	for filter, want := range map[string]error{
		`["r|/dev/mapper/localsnap-.*|","r|/dev/nbd.*|"]`: nil, `["a|^/dev/sd|","r|.*|"]`: nil,
		`["r|/dev/nbd.*|"]`: errLVMMappings, `["r|nbd|","r|localsnap|","a|.*|"]`: errLVMMappings,
	} {
		if err := checkFilter("global_filter="+filter, "/dev/disk/by-localsnap/d/vm-100-disk-0", true); !errors.Is(err, want) {
			t.Errorf("%s, encrypted: %v", filter, err)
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
		".members":             {Data: []byte(`{"nodename": "a", "version": 0}`)},
		".vmlist":              {Data: []byte(`{"version": 3, "ids": {"100": {"node": "a", "type": "lxc", "version": 2}, "101": {"node": "a", "type": "qemu"}}}`)},
		"nodes/a/lxc/100.conf": {Data: []byte("#lock: migrate\nlock: backup\n\n[s]\nlock: migrate\n")},
		"local":                {},
	})
	if err != nil {
		t.Fatal(err)
	}
	if n, err := readNode(dir, 100); err != nil || n.whyNotOwner() != "" || n.purpose() != "Proxmox VE node a" {
		t.Errorf("%+v, %v", n, err)
	}
	if _, err := readNode(dir, 101); err == nil {
		t.Error("got no error for an unreadable configuration")
	}
	if _, err := readNode(t.TempDir(), 100); err == nil {
		t.Error("got no error for an unmounted file system")
	}
}
