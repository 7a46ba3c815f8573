package cluster

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// A server on a copy of a running member's directory stops permanently, and does not take the member's
// place.
func TestCopyOfMemberIsRejected(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := startTrio(t)
		c.identify()
		copied := (c.leader() + 1) % 3
		c.stop(copied)
		config := c.config[copied]
		config.Dir, config.Servers = filepath.Join(t.TempDir(), "copy"), movedTo("9", config.ID)
		if err := os.CopyFS(config.Dir, os.DirFS(c.config[copied].Dir)); err != nil {
			t.Fatal(err)
		}
		c.start(copied)
		c.put(1, "one")
		c.settled()

		config.Listener = c.net.listen(config.ID + ":9")
		n, err := Open(config)
		if err != nil {
			t.Fatal(err)
		}
		const want = "uses a copy of its directory"
		defer n.Close()
		if err := recv(t, n.Failed()); !strings.Contains(err.Error(), want) {
			t.Errorf("the copy stopped because: %v", err)
		}
		if err := n.Close(); err != nil {
			t.Error(err)
		}
		c.at(server(config.ID))
		c.put(2, "two")
		c.settled()

		c.stop(copied)
		config.Listener = c.net.listen(config.ID + ":10")
		if _, err := Open(config); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("while the original is down, opening the copy returns %v", err)
		}
	})
}
