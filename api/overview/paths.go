package overview

import (
	"fmt"
	"strings"

	"github.com/localsnap/localsnap/api/client"
)

// Paths says on which networks a node reaches the others, such as "data: storage, but main to m3; control: main".
// It is empty if the node uses only its main address.
func Paths(n client.Node) string {
	if len(n.Paths) == 0 {
		return ""
	}
	data := networks(n, "storage", "main", func(p client.Path) (inUse, preferred bool) { return p.Data, p.Storage })
	control := networks(n, "main", "storage", func(p client.Path) (inUse, preferred bool) { return p.Control, !p.Storage })
	return "data: " + data + "; control: " + control
}

// networks names the network of one kind of connection, and the nodes to which that uses the other one.
func networks(n client.Node, usual, other string, judge func(client.Path) (inUse, preferred bool)) string {
	var regular int
	var exceptions []string
	for _, p := range n.Paths {
		switch inUse, preferred := judge(p); {
		case inUse && preferred:
			regular++
		case inUse:
			exceptions = append(exceptions, p.Node)
		}
	}
	switch {
	case len(exceptions) == 0:
		return usual
	case regular == 0:
		return other
	}
	return fmt.Sprintf("%s, but %s to %s", usual, other, strings.Join(exceptions, ", "))
}
