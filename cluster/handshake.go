package cluster

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/fsm"
)

// Every connection starts with a handshake before Raft uses it. The dialer sends a greeting and the
// listener a reply, each encoded as
//
//	u16 length | JSON
//
// The handshake rejects servers of another cluster that have taken over a member's address, members
// that have lost their directory and with it their votes, and copies of running members. The reply
// also reports the member's health, so a health check is a handshake followed by a close.

// protocol is the version of the protocol between members. Members with different versions reject
// each other.
const protocol = 1

// greeting identifies the dialer and the member that it wants to reach.
type greeting struct {
	Protocol  int
	Cluster   uuid.UUID // uuid.Nil if not known yet
	ID        string
	Directory uuid.UUID
	To        string // ID of the intended member
	Address   string // the dialer's Raft address
	Revived   uint64 // see fsm.State.Revived
	Recent    span   `json:",omitzero"`  // the entries whose checksum the dialer requests
	Purges    bool   `json:",omitempty"` // the connection is not for Raft; see purgeconn.go
	TestDisk  bool   `json:",omitempty"` // the dialer is a leader whose disk hangs; see stall.go
	farewell
}

// reply is the response to a greeting.
type reply struct {
	Protocol  int
	Cluster   uuid.UUID
	Directory uuid.UUID
	Begun     bool   // the member has a log
	Refusal   string // why the connection is rejected; empty if it is accepted
	Expelled  bool   // the dialer is no longer a member; normally only the leader sets this
	Revived   uint64 // see fsm.State.Revived
	Health    Health

	ID      string
	Address string            // the member's own Raft address
	Members map[string]string // its best guess of each member's address

	SecretHash string `json:",omitempty"` // see Node.Credential
	Copy       bool   `json:",omitempty"` // the dialer is rejected as the copy of a running member
	DiskWorks  bool   `json:",omitempty"` // the member has passed the requested test of its disk

	Recent checksum `json:",omitzero"` // of the requested entries, as far as the member remembers them
}

// Health is a member's self-reported status.
type Health struct {
	Applied uint64        // index of the last applied log entry
	Silent  time.Duration // time since it last heard from the leader, or started; 0 on the leader
	Version string        // see Config
	Format  uint64        // newest supported format (see fsm.Format); 0 from the first release
	Digest  fsm.Digest    // digest of its state at the last entry at which members compare

	// MissingFile names a file that was deleted while the server runs, and that it needs for its next start.
	MissingFile string `json:",omitempty"`

	Memory      uint64 `json:",omitempty"` // see Config
	ForeignJoin string `json:",omitempty"` // see Node.SetForeignJoin
}

// handshakeLayer is the raft.StreamLayer: a stream whose connections start with a handshake.
type handshakeLayer struct {
	*stream
	node *Node
}

// Accept implements net.Listener.
func (d handshakeLayer) Accept() (net.Conn, error) {
	if err := d.node.awaitRaft(); err != nil {
		return nil, err
	}
	c, err := d.stream.Accept()
	if err != nil {
		return nil, err
	}
	return &caller{Conn: c, node: d.node}, nil
}

// Dial implements raft.StreamLayer. Raft passes the member's ID as the address; see byID.
func (d handshakeLayer) Dial(id raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	if err := d.node.awaitRaft(); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(d.ctx, timeout)
	defer cancel()
	s, ok := d.node.raftMember(string(id))
	if !ok {
		return nil, fmt.Errorf("server %s is not a member", id)
	}
	conn, _, err := d.node.call(ctx, d.node.hello(string(id)), d.node.candidates(s)...)
	return conn, err
}

// awaitRaft waits until n.raft is set. Raft dials before its constructor has returned.
func (n *Node) awaitRaft() error {
	select {
	case <-n.started:
		return nil
	case <-n.stream.ctx.Done():
		return net.ErrClosed
	}
}

// caller is an accepted connection. The first Read performs the handshake, so that a slow peer does
// not block Accept.
type caller struct {
	net.Conn
	node *Node
	met  bool
}

func (c *caller) Read(p []byte) (int, error) {
	if !c.met {
		if err := c.node.stream.handle(c.meet); err != nil {
			return 0, err
		}
		c.met = true
	}
	return c.Conn.Read(p)
}

// meet performs the handshake, and returns nil if Raft may use the connection. If the connection is for purges,
// meet serves it until it ends.
func (c *caller) meet() error {
	g, err := c.node.answer(c.Conn)
	if err != nil || !g.Purges {
		return err
	}

	err = c.node.servePurges(c.Conn)
	c.node.config.Log.Debug("cluster: a connection for purges has ended", "err", err)
	return io.EOF
}

// dialMember connects to the member that g addresses, and performs the handshake. If the member rejects
// the connection, dialMember returns both its reply and an error.
func (n *Node) dialMember(ctx context.Context, g greeting, address string) (_ net.Conn, r reply, err error) {
	defer func() {
		if ctx.Err() == nil { // an abandoned dial shows nothing
			n.noteStranger(address, r.Cluster)
		}
	}()

	id := g.To
	conn, err := n.stream.connect(ctx, address)
	if err != nil {
		return nil, r, fmt.Errorf("server %s: %w", id, err)
	}
	hangUp := context.AfterFunc(ctx, func() { conn.Close() })
	err = send(conn, g)
	if err == nil {
		err = receive(conn, &r)
	}
	if !hangUp() {
		err = context.Cause(ctx)
	}
	if err == nil && r.Expelled && r.Revived > n.revived() {
		n.retire()
	}
	if err == nil && r.Copy {
		err = n.disk.end(errors.New(r.Refusal))
	}
	if err == nil {
		n.learnFrom(r)
		err = n.check(id, r)
	}
	if err != nil {
		conn.Close()
		return nil, r, fmt.Errorf("server %s at %s: %w", id, address, err)
	}
	n.lastEnds.Delete(id)
	return conn, r, nil
}

// noteStranger records whether a dial has reached a server of another cluster. cluster is uuid.Nil without a reply.
func (n *Node) noteStranger(address string, cluster uuid.UUID) {
	if cluster != uuid.Nil && foreign(n.Cluster(), cluster) {
		n.strangers.Store(address, cluster.String())
	} else {
		n.strangers.Delete(address)
	}
}

// hello returns this member's greeting to another member.
func (n *Node) hello(to string) greeting {
	return greeting{
		Protocol: protocol, Cluster: n.Cluster(), ID: n.self.ID, Directory: n.directory, To: to, Address: n.self.Raft, Revived: n.revived(),
		Recent: n.machine.recent.known(),
	}
}

// check returns an error if r is a rejection or does not come from the intended member.
func (n *Node) check(meant string, r reply) error {
	mine := n.Cluster()
	switch {
	case r.Refusal != "":
		return errors.New(r.Refusal)
	case r.Protocol != protocol:
		return otherProtocol(r.Protocol)
	case foreign(mine, r.Cluster):
		return fmt.Errorf("belongs to cluster %s, not %s", r.Cluster, mine)
	case n.directoryMismatch(meant, r.Directory):
		return errDirectory
	case n.mustAvoid(r.Health):
		return ErrTooOld
	}
	return nil
}

func otherProtocol(theirs int) error {
	return fmt.Errorf("has an incompatible version: it speaks protocol %d, and this server speaks %d", theirs, protocol)
}

// foreign reports whether two cluster IDs are both known and differ.
func foreign(a, b uuid.UUID) bool { return a != uuid.Nil && b != uuid.Nil && a != b }

// errDirectory means that a server uses a member's ID with a different data directory.
var errDirectory = errors.New("has a different data directory than the member with that ID: if the directory was lost, remove the member first, or use another ID")

// answer performs the listener's side of the handshake. After an error the connection is unusable.
func (n *Node) answer(conn net.Conn) (greeting, error) {
	ctx, cancel := context.WithTimeout(n.stream.ctx, 5*n.config.Timeout)
	defer cancel()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	var g greeting
	if err := receive(conn, &g); err != nil {
		return g, err
	}
	if g.isNotice() {
		n.recordNotice(g)
		return g, io.EOF // Raft closes the connection without logging an error
	}
	r := n.reply(ctx, g)
	if r.Refusal == "" {
		n.lastEnds.Store(g.ID, g.farewell)
	}
	if err := send(conn, r); err != nil {
		return g, err
	}
	if r.Refusal != "" {
		return g, fmt.Errorf("refused server %s: %s", g.ID, r.Refusal)
	}
	return g, nil
}

// reply returns the response to a greeting.
func (n *Node) reply(ctx context.Context, g greeting) reply {
	r := n.baseReply()
	_, member := n.raftMember(g.ID)
	switch {
	case g.Protocol != protocol:
		r.Refusal = otherProtocol(g.Protocol).Error()
		return r
	case foreign(r.Cluster, g.Cluster):
		r.Refusal = fmt.Sprintf("belongs to cluster %s, not %s", r.Cluster, g.Cluster)
		return r
	case g.To != n.self.ID:
		r.Refusal = fmt.Sprintf("is server %s", n.self.ID)
		return r
	case n.directoryMismatch(g.ID, g.Directory):
		r.Refusal = fmt.Sprintf("server %s %v", g.ID, errDirectory)
	case !member && g.Revived < r.Revived:
		// The dialer was given up as lost in a restore. Raft would still accept it as a leader.
		r.Refusal, r.Expelled = "the cluster was restored without server "+g.ID, true
		return r
	case member:
		if err := n.checkOriginal(ctx, g); err != nil {
			r.Refusal, r.Copy = err.Error(), true
			return r
		}
		n.learn(g.ID, g.Address)
		r.Recent = n.machine.recent.checksum(g.Recent)
		if g.TestDisk {
			r.DiskWorks = n.testDisk(ctx)
		}
		return r
	}
	// The dialer was not a member when it connected. If a newer entry commits, then the
	// configuration without it is committed too. The barrier may run in a later term, for which this
	// member has received a newer configuration, so check the dialer again.
	if n.guards.Leads() && n.barrier(ctx) == nil {
		_, member = n.raftMember(g.ID)
		r.Expelled = !member || n.directoryMismatch(g.ID, g.Directory)
	}
	return r
}

// baseReply returns the fields of a reply that are the same for every dialer.
func (n *Node) baseReply() reply {
	return reply{
		Protocol: protocol, Cluster: n.Cluster(), Directory: n.directory, Begun: n.raft.LastIndex() > 0, Revived: n.revived(), Health: n.health(),
		ID: n.self.ID, Address: n.self.Raft, Members: n.memberAddresses(), SecretHash: hashSecret(n.secret),
	}
}

// health returns this member's status.
func (n *Node) health() Health {
	h := Health{Applied: n.raft.AppliedIndex(), Version: n.config.Version, Format: n.config.format, Digest: n.state.Taken(), Memory: n.config.Memory}
	if !n.guards.Leads() {
		h.Silent = min(time.Since(n.raft.LastContact()), time.Since(n.began))
	}
	if missing := n.missingFile.Load(); missing != nil {
		h.MissingFile = *missing
	}
	if address := n.foreignJoin.Load(); address != nil {
		h.ForeignJoin = *address
	}
	return h
}

// SetForeignJoin records for [Health] that the member was told to join a server of another cluster, at an API address.
// An empty address withdraws that.
func (n *Node) SetForeignJoin(address string) { n.foreignJoin.Store(&address) }

// send writes one handshake message.
func send(w io.Writer, message any) error {
	body, err := json.Marshal(message)
	if err != nil {
		return err
	}
	_, err = w.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(body))), body...))
	return err
}

// receive reads one handshake message, and no bytes beyond it.
func receive(r io.Reader, message any) error {
	var length [2]byte
	if _, err := io.ReadFull(r, length[:]); err != nil {
		return fmt.Errorf("read the handshake: %w", err)
	}
	body := make([]byte, binary.BigEndian.Uint16(length[:]))
	if _, err := io.ReadFull(r, body); err != nil {
		return fmt.Errorf("truncated handshake: %w", err)
	}
	if err := json.Unmarshal(body, message); err != nil {
		return fmt.Errorf("invalid handshake: %w", err)
	}
	return nil
}
