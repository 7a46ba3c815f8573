package main

import (
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// parseNode parses the flags that node init would store.
func parseNode(roles, flags string) (*nodeServe, error) {
	return parseServe("/data", strings.Fields("--id=m1 --address=127.0.0.1 --tls=/conf/tls --role="+roles+" "+flags))
}

func TestNodeLayout(t *testing.T) {
	t.Parallel()
	c, err := parseNode("server,chunkserver,gateway", "--class=ssd --disk=/a --disk=/b,class=hdd --metrics=127.0.0.1:5595")
	if err != nil {
		t.Fatal(err)
	}
	n := c.role()
	got := []string{fmt.Sprintln(n.Server.Dir, n.Server.Members[0].At), fmt.Sprintln(n.Gateway.Dir, n.Gateway.Metrics.Port)}
	for _, s := range n.Chunkservers {
		got = append(got, fmt.Sprintln(s.Dir, s.Listen.Port, s.Metrics.Port, s.Class))
	}
	want := []string{"/data/server 127.0.0.1:5555\n", "/data/gateway 5596\n", "/data/chunkserver 5585 5595 ssd\n", "/a 5586 5597 ssd\n", "/b 5587 5598 hdd\n"}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
}

func TestNodePodFlags(t *testing.T) {
	t.Parallel()
	for flags, valid := range map[string]bool{"--tls=/tls --disk=/a": true, "--tls=/tls --bootstrap": false, "--insecure": false} {
		parser, err := newParser(new(commands))
		if err == nil {
			_, err = parser.Parse(strings.Fields("node pod --data=/data --id=witness --address=witness --role=server --zone= " + flags))
		}
		if (err == nil) != valid {
			t.Errorf("%s: %v", flags, err)
		}
	}
}

func TestNodeRejectsFlags(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ roles, flags, want string }{
		{"server", "--disk=/a", "requires the role chunkserver"},
		{"gateway", "", "needs the addresses of the servers"},
		{"server,chunkserver", "--disk=/data/chunkserver/", "already the directory"},
		{"server,chunkserver", "--disk=/a,hdd", "DIR,class=NAME"},
		{"server,chunkserver", "--port=65530", "--port be from"},
		{"server", "--storage-address=[fd00::1]:80", "without a port"},
		{"server", "--storage-address=none,127.0.0.9", "both none and an address"},
		{"server", "--storage-address=0.0.0.0", "wildcard"},
		{"server", "--unknown", "unknown flag"},
	} {
		if _, err := parseNode(c.roles, c.flags); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s with %q: got %v, want %q", c.roles, c.flags, err, c.want)
		}
	}
}
