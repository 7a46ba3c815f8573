package cluster

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"sync"

	"github.com/hashicorp/raft"
)

// After a greeting with Purges set, a connection carries questions about purges instead of Raft's requests,
// one at a time. An answer is encoded like a handshake. A question can be longer, and is encoded as
//
//	u32 length | JSON

const (
	// maxPurgeQuestion is the size limit of a question, in bytes. It exceeds that of a request to a chunkserver,
	// which has the same views.
	maxPurgeQuestion = 16 << 20
	// MaxPurges is the number of purges that a leader runs at once. As many connections stay open, because a handshake
	// costs more than a small purge. On the voter, Raft gives each a buffer of 256 KiB.
	MaxPurges = 32
)

// purgeConns holds idle connections to one voter, so that a purge needs no TLS handshake. They end with the member's stream.
type purgeConns struct {
	mu    sync.Mutex
	voter raft.ServerID
	conns []net.Conn
}

// take returns an idle connection to a voter, or nil.
func (p *purgeConns) take(voter raft.ServerID) net.Conn {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.voter != voter || len(p.conns) == 0 {
		return nil
	}
	conn := p.conns[0]
	p.conns = p.conns[1:]
	return conn
}

// put keeps a connection for the next question. It replaces those to another voter.
func (p *purgeConns) put(voter raft.ServerID, conn net.Conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.voter != voter {
		p.closeAll()
		p.voter = voter
	}
	if len(p.conns) == MaxPurges {
		conn.Close()
		return
	}
	p.conns = append(p.conns, conn)
}

// discard closes the connections to a voter.
func (p *purgeConns) discard(voter raft.ServerID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.voter == voter {
		p.closeAll()
	}
}

// closeAll closes the idle connections. p.mu must be held.
func (p *purgeConns) closeAll() {
	for _, conn := range p.conns {
		conn.Close()
	}
	p.conns = nil
}

// askVoter returns a voter's answer to a question.
func (n *Node) askVoter(ctx context.Context, voter raftMember, q purgeQuestion) (answer purgeAnswer, err error) {
	ctx, cancel := context.WithTimeout(ctx, 5*n.config.Timeout)
	defer cancel()
	conn := n.purges.idle.take(voter.ID)
	if conn == nil {
		hello := n.hello(string(voter.ID))
		hello.Purges = true
		if conn, _, err = n.call(ctx, hello, n.candidates(voter)...); err != nil {
			return answer, err
		}
	}

	keepOpen := context.AfterFunc(ctx, func() { conn.Close() })
	if err = q.write(conn); err == nil {
		err = receive(conn, &answer)
	}
	if !keepOpen() {
		err = context.Cause(ctx)
	}
	if err != nil {
		conn.Close()                    // a late answer must not count for the next question
		n.purges.idle.discard(voter.ID) // if the voter has restarted, its other connections are dead too
		return purgeAnswer{}, fmt.Errorf("server %s: %w", voter.ID, err)
	}
	n.purges.idle.put(voter.ID, conn)
	return answer, nil
}

// servePurges answers questions until the connection ends. It always returns an error.
func (n *Node) servePurges(conn net.Conn) error {
	for {
		var q purgeQuestion
		if err := q.read(conn); err != nil {
			return err
		}
		answer, err := n.answerPurge(q)
		if err != nil {
			return err
		}
		if err := send(conn, answer); err != nil {
			return err
		}
	}
}

func (q *purgeQuestion) write(w io.Writer) error {
	body, err := json.Marshal(q)
	if err != nil {
		return err
	}
	_, err = w.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(body))), body...))
	return err
}

func (q *purgeQuestion) read(r io.Reader) error {
	var length uint32
	if err := binary.Read(r, binary.BigEndian, &length); err != nil {
		return err
	}
	if length > maxPurgeQuestion {
		return fmt.Errorf("a question about a purge has %d bytes, but the limit is %d", length, maxPurgeQuestion)
	}

	body, err := io.ReadAll(io.LimitReader(r, int64(length)))
	if err != nil {
		return err
	}
	return json.Unmarshal(body, q)
}
