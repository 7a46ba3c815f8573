package mission

import (
	"math/rand/v2"
	"slices"
	"testing"
)

// A clone keeps its bytes although its parent changes, the leader dies, and its snapshot is deleted. It can be cloned
// again after a server has joined and another has left, and all volumes are intact without one of the drives.
func TestClonesSurviveFailuresAndNewServers(t *testing.T) {
	c := startCluster(t)
	original, parentsChange, clonesChange := content(1, 2<<20), content(2, 1<<20), content(3, 64<<10)

	t.Log("snapshot a volume, clone the snapshot, and change both volumes")
	c.request("Action=CreateFile&File=/parent&Size=1")
	c.write("/parent", original)
	snapshot := c.request("Action=CreateSnapshot&File=/parent&Name=before").UUID
	c.write("/parent", parentsChange)
	task := c.request("Action=Clone&Source=" + snapshot + "&Destination=/clone&Lazy=true").UUID
	c.expect("/clone", original)
	c.write("/clone", clonesChange)
	parent, clone := overwrite(original, parentsChange), overwrite(original, clonesChange)

	t.Log("kill the leader as soon as it has accepted the flatten")
	c.request("Action=Flatten&UUID=" + task)
	killed := c.leader()
	killed.process.Kill()
	c.awaitTask(task)
	c.expect("/parent@before", original)

	t.Log("delete the snapshot, which the flattened clone no longer needs")
	c.deleteSnapshot("/parent", snapshot)
	c.expect("/clone", clone)

	t.Log("restart the killed server, add a fourth one, and remove the leader")
	c.restart(killed)
	c.join()
	c.leave(c.leader())

	t.Log("clone the clone through the new set of servers")
	snapshot = c.request("Action=CreateSnapshot&File=/clone&Name=after").UUID
	c.awaitTask(c.request("Action=Clone&Source=" + snapshot + "&Destination=/copy&Lazy=false").UUID)

	t.Log("kill a drive, and compare all volumes")
	c.drives[0].Kill()
	c.expect("/parent", parent)
	c.expect("/clone", clone)
	c.expect("/copy", clone)
}

func content(seed byte, size int) []byte {
	data := make([]byte, size)
	rand.NewChaCha8([32]byte{seed}).Read(data)
	return data
}

// overwrite returns the content of a volume after a write to its beginning.
func overwrite(volume, written []byte) []byte { return slices.Concat(written, volume[len(written):]) }
