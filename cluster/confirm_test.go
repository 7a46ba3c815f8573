package cluster

import (
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

func TestReadsWriteNoLogEntry(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := startTrio(t)
		c.put(1, "value")
		time.Sleep(10 * time.Second) // the leader records the directories and the format
		i := c.leader()
		leader := c.node[i]
		c.kill((i + 1) % 3)
		before := leader.raft.LastIndex()
		for range 100 {
			if got, err := get(t.Context(), leader, 1); got != "value" || err != nil {
				t.Fatalf("read %q, %v", got, err)
			}
		}
		if added := leader.raft.LastIndex() - before; added > 0 {
			t.Errorf("100 reads added %d log entries", added)
		}
	})
}

func TestQuorumOfAcks(t *testing.T) {
	const term, after = 5, 100
	members := []raftMember{{ID: "a"}, {ID: "b"}, {ID: "c"}, {ID: "joining", Suffrage: raft.Nonvoter}}
	for name, test := range map[string]struct {
		from raft.ServerID
		ack  ack
		want bool
	}{
		"a later request":    {"b", ack{term, after + 1}, true},
		"an earlier request": {"b", ack{term, after}, false},
		"another term":       {"b", ack{term - 1, after + 1}, false},
		"a nonvoter":         {"joining", ack{term, after + 1}, false},
		"a former member":    {"d", ack{term, after + 1}, false},
	} {
		transport := newAckTransport(nil)
		transport.acks[test.from] = test.ack
		if got := transport.hasQuorum(members, "a", term, after); got != test.want {
			t.Errorf("%s gives a quorum: %v", name, got)
		}
	}
}
