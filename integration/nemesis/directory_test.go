package nemesis

import (
	"context"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// A chunkserver's directory is replaced by another cluster's, then by an old copy, then by an
// empty one. Neither cluster may lose an acknowledged write.
func TestChunkserverDirectoryReplaced(t *testing.T) {
	needLong(t)
	other := startFleet(t, layout{chunkservers: 3, gateways: 1})
	other.createVolume(stampsVolume)
	theirs := startWriter(t, other.open(other.gateways[0], stampsVolume), newLedger(), 4)
	t.Cleanup(theirs.stop)
	t.Cleanup(theirs.disk.close)
	theirs.goOn()
	theirs.stop()
	lent := other.chunkservers[0]

	s := begin(t, layout{chunkservers: 3, gateways: 1, replaceAfter: 20 * time.Second}, 8)
	c := s.chunkservers[0]
	own, old := c.dir+".own", c.dir+".old"
	s.survives("a chunkserver has the directory of another cluster", silenceLimit, func() {
		lent.kill()
		c.kill()
		must(t, os.Rename(c.dir, own))
		must(t, os.Rename(lent.dir, c.dir))
		c.start()
		s.refuses(c)
	}, func() {
		c.kill()
		must(t, os.Rename(c.dir, lent.dir))
		must(t, os.Rename(own, c.dir))
		c.start()
	})
	lent.start()
	other.whole(patient)
	theirs.checkAll()
	other.verify()

	s.survives("a chunkserver is down while its directory is copied", silenceLimit, func() {
		c.kill()
		must(t, tool("", "cp", "-a", "--sparse=always", c.dir, old))
	}, c.start)
	s.survives("a chunkserver has an old copy of its directory", silenceLimit, func() {
		c.kill()
		must(t, os.RemoveAll(c.dir))
		must(t, os.Rename(old, c.dir))
	}, c.start)
	s.survives("a chunkserver has an empty directory", silenceLimit, func() {
		c.kill()
		must(t, os.RemoveAll(c.dir))
	}, c.start)
	s.end()
}

// refuses waits until the API and doctor report that c was rejected because its directory
// belongs to another cluster, and checks that c is not counted as a member.
func (f *fleet) refuses(c *process) {
	f.t.Helper()
	ctx, cancel := context.WithTimeout(f.t.Context(), patient)
	defer cancel()
	var reply client.ChunkserversReply
	polltest.AwaitWithin(f.t, patient, "the foreign chunkserver to be reported", func() (told bool) {
		var err error
		reply, err = f.api.ListChunkservers(ctx, client.ListChunkserversRequest{})
		return err == nil && len(reply.Strangers) > 0
	})
	if s := reply.Strangers[0]; s.Cluster == "" || s.Address != c.address+":"+chunkPort || len(reply.Chunkservers) != len(f.chunkservers) {
		f.t.Errorf("a chunkserver with the directory of another cluster: %+v", reply)
	}
	out, _ := run(ctx, "", os.Getenv(binaryVariable), "doctor", "--user="+user, "--servers="+f.servers[0].address+":"+apiPort) // doctor exits nonzero when it has findings
	if !strings.Contains(out, "its directory belongs to cluster "+reply.Strangers[0].Cluster) {
		f.t.Errorf("doctor says\n%s", out)
	}
}
