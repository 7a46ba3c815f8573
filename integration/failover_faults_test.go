package integration

import (
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/integration/internal/balancer"
	"github.com/localsnap/localsnap/internal/launch"
)

// A nodeFault is a fault of the leader's node or of a follower's.
type nodeFault struct {
	name      string
	ofLeader  bool
	elections int // how many it needs; further ones are needless
	inject    func(*securedCluster, *lanMachine) (end func())
}

// shortFaults is the number of faults, from the beginning of nodeFaults, in the short form of the test.
const shortFaults = 4

var nodeFaults = []nodeFault{
	{"the leader's log blocks", true, 0, (*securedCluster).blockLog},
	{"the leader loses power", true, 1, (*securedCluster).losePower},
	{"the balancer reloads", true, 0, (*securedCluster).reloadBalancer},
	{"the leader's system disk hangs", true, 1, (*securedCluster).hangSystemDisk},

	{"the leader dies", true, 1, (*securedCluster).kill},
	{"the leader freezes", true, 1, (*securedCluster).freeze},
	{"the leader restarts", true, 1, (*securedCluster).restart},
	{"the leader is unplugged", true, 1, (*securedCluster).unplug},
	{"the leader is partitioned", true, 1, (*securedCluster).partition},
	{"the leader receives nothing", true, 1, (*securedCluster).dropIncoming},
	{"the leader's packets vanish", true, 1, (*securedCluster).dropOutgoing},
	{"the leader's Raft port is blocked", true, 1, (*securedCluster).blockRaftPort},
	{"the leader's control port is blocked", true, 1, (*securedCluster).blockControlPort},
	{"the leader loses packets", true, 0, (*securedCluster).losePackets},
	{"the leader's system disk is full", true, 1, (*securedCluster).fillSystemDisk},
	{"the leader's drive hangs", true, 0, (*securedCluster).hangDrive},
	{"the leader leaves and joins", true, 1, (*securedCluster).leaveAndJoin},

	{"a follower's log blocks", false, 0, (*securedCluster).blockLog},
	{"a follower loses power", false, 0, (*securedCluster).losePower},
	{"a follower's system disk hangs", false, 0, (*securedCluster).hangSystemDisk},
	{"a follower dies", false, 0, (*securedCluster).kill},
	{"a follower freezes", false, 0, (*securedCluster).freeze},
	{"a follower restarts", false, 0, (*securedCluster).restart},
	{"a follower is unplugged", false, 0, (*securedCluster).unplug},
	{"a follower is partitioned", false, 0, (*securedCluster).partition},
	{"a follower receives nothing", false, 0, (*securedCluster).dropIncoming},
	{"a follower's packets vanish", false, 0, (*securedCluster).dropOutgoing},
	{"a follower reaches no API port", false, 0, (*securedCluster).blockOthersAPIPorts},
	{"a follower's API port is blocked", false, 0, (*securedCluster).blockAPIPort},
	{"a follower's drive port is blocked", false, 0, (*securedCluster).blockDrivePort},
	{"a follower loses packets", false, 0, (*securedCluster).losePackets},
	{"a follower's system disk is full", false, 0, (*securedCluster).fillSystemDisk},
	{"a follower's drive hangs", false, 0, (*securedCluster).hangDrive},
	{"a follower leaves and joins", false, 0, (*securedCluster).leaveAndJoin},

	{"all nodes restart in turn", true, 1, (*securedCluster).restartInTurn},

	{"all nodes stall", true, 0, (*securedCluster).stallNodes},
	{"the leader loses power beside stalls", true, 1, (*securedCluster).losePowerBesideStalls},
	{"the balancer stalls", true, 0, (*securedCluster).stallBalancer},
}

// These methods inject a fault into a node. Each returns the function that ends the fault.

func (c *securedCluster) kill(m *lanMachine) (end func()) {
	m.process.Kill()
	return func() { m.start() }
}

// losePower differs from kill in that the machine refuses no connection, and loses the writes that it has not flushed.
func (c *securedCluster) losePower(m *lanMachine) (end func()) {
	m.unplug()
	m.process.Kill()
	m.drive.losePower()
	m.system.losePower()
	return func() {
		m.system.mount()
		m.drive.mount()
		m.plug()
		m.start()
	}
}

func (c *securedCluster) freeze(m *lanMachine) (end func()) {
	m.signal(syscall.SIGSTOP)
	return func() { m.signal(syscall.SIGCONT) }
}

func (c *securedCluster) restart(m *lanMachine) (end func()) {
	m.stop()
	m.start()
	return func() {}
}

// restartInTurn runs localsnap cluster restart, and acts as the nodes' service manager.
func (c *securedCluster) restartInTurn(*lanMachine) (end func()) {
	log, restarts := c.path("restart.log"), 0
	backup := filepath.Join(c.t.TempDir(), "backup")
	command := launch.Command(c.t, c.command("cluster", "restart", "--backup="+backup), log)
	c.await("the rolling restart", func() bool {
		for _, m := range c.nodes {
			if !m.process.Running() {
				m.start()
				restarts++
			}
		}
		return !command.Running()
	})

	if err := command.Wait(); err != nil || restarts != len(c.nodes) {
		c.t.Fatalf("the rolling restart ends with %v after %d nodes:\n%s", err, restarts, Tail(log))
	}
	return func() {}
}

// leaveAndJoin removes a node's server from the cluster, and later lets it join with an empty directory.
func (c *securedCluster) leaveAndJoin(m *lanMachine) (end func()) {
	c.must(c.admin.RemoveServer(c.t.Context(), client.RemoveServerRequest{ID: m.name}))
	c.awaitServerStop(m)
	return func() {
		m.stop()
		c.must(os.RemoveAll(filepath.Join(m.system.dir, "server")))
		m.start()

		c.await("the gateway of "+m.name, func() bool { // by then, the node handles the signal
			_, err := os.Stat(m.socket)
			return err == nil
		})
		m.signal(syscall.SIGHUP) // allows the empty directory
	}
}

func (c *securedCluster) unplug(m *lanMachine) (end func()) {
	m.unplug()
	return m.plug
}

// In a partition, the balancer still reaches the node, and keeps sending it requests.
func toNode(m *lanMachine) string   { return "ip saddr != " + ownAddress + " ip daddr " + m.address }
func fromNode(m *lanMachine) string { return "ip daddr != " + ownAddress + " ip saddr " + m.address }

func onPort(match string, port int) string { return fmt.Sprint(match, " tcp dport ", port) }

func (c *securedCluster) partition(m *lanMachine) (end func()) {
	return dropOnBridge(c.t, toNode(m), fromNode(m))
}

func (c *securedCluster) dropIncoming(m *lanMachine) (end func()) {
	return dropOnBridge(c.t, toNode(m))
}
func (c *securedCluster) dropOutgoing(m *lanMachine) (end func()) {
	return dropOnBridge(c.t, fromNode(m))
}

func (c *securedCluster) blockRaftPort(m *lanMachine) (end func()) {
	return dropOnBridge(c.t, onPort(toNode(m), nodeRaftPort), onPort(fromNode(m), nodeRaftPort))
}

func (c *securedCluster) blockOthersAPIPorts(m *lanMachine) (end func()) {
	return dropOnBridge(c.t, onPort(fromNode(m), nodeAPIPort))
}

// blockAPIPort blocks it for the balancer too.
func (c *securedCluster) blockAPIPort(m *lanMachine) (end func()) {
	return dropOnBridge(c.t, onPort("ip daddr "+m.address, nodeAPIPort))
}

// blockControlPort keeps the drives and gateways of the other machines from the node's server.
func (c *securedCluster) blockControlPort(m *lanMachine) (end func()) {
	return dropOnBridge(c.t, onPort(toNode(m), nodeControlPort))
}

func (c *securedCluster) blockDrivePort(m *lanMachine) (end func()) {
	return dropOnBridge(c.t, onPort(toNode(m), nodeDrivePort))
}

// losePackets drops 5 % of all packets from and to the node.
func (c *securedCluster) losePackets(m *lanMachine) (end func()) {
	const sometimes = " numgen random mod 100 < 5"
	return dropOnBridge(c.t, "ip saddr "+m.address+sometimes, "ip daddr "+m.address+sometimes)
}

func (c *securedCluster) hangSystemDisk(m *lanMachine) (end func()) { return m.system.hang() }
func (c *securedCluster) hangDrive(m *lanMachine) (end func())      { return m.drive.hang() }
func (c *securedCluster) blockLog(m *lanMachine) (end func())       { return m.log.block(c.t) }

// fillSystemDisk returns when Raft's log has used up the space that it had allocated.
func (c *securedCluster) fillSystemDisk(m *lanMachine) (end func()) {
	end = m.system.fill()
	c.awaitServerStop(m)
	return end
}

// faultLimit bounds the wait until a fault stops a server. A full disk does that only when the load has used up the
// space that Raft's log had allocated, which can take 30,000 requests.
const faultLimit = 5 * time.Minute

func (c *securedCluster) awaitServerStop(m *lanMachine) {
	c.awaitWithin(faultLimit, "the server of "+m.name+" to stop", func() bool { return !c.passes(m, "/healthz") })
}

// reloadBalancer lets clients reuse their connections only behind a balancer that keeps those open.
func (c *securedCluster) reloadBalancer(*lanMachine) (end func()) {
	keepsIdle := c.kind == balancer.HAProxy && c.kind.AtLeast(c.t, 2, 6)
	c.closesIdle.Store(!keepsIdle)
	c.balancer.Reload(c.servers())
	return func() { c.closesIdle.Store(false) }
}
