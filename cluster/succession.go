package cluster

import "time"

// Succession describes how a member has become the leader, as far as that member knows.
type Succession struct {
	// Previous is the ID of the last leader that the member knew, which may be the member itself. It is empty if the
	// member has known none since it was opened.
	Previous string
	// Leaderless is the time from the last contact with Previous until the election. It is 0 without a Previous,
	// and after a transfer.
	Leaderless time.Duration
	// Transferred is set if Previous has handed the leadership over.
	Transferred bool
}

// Succession describes the start of this member's latest term of [Node.Lead].
func (n *Node) Succession() Succession {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.succession
}

// successionLocked describes the term that begins now.
func (n *Node) successionLocked() Succession {
	if from := n.guards.TransferredBy(); from != "" {
		return Succession{Previous: string(from), Transferred: true}
	}

	sender, contact := n.guards.LastHeartbeat()
	previous := string(sender)
	if n.ledUntil.After(contact) {
		previous, contact = n.self.ID, n.ledUntil
	}

	if previous == "" {
		return Succession{}
	}
	return Succession{Previous: previous, Leaderless: time.Since(contact)}
}
