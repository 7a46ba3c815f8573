package cluster

import (
	"errors"
	"strings"
	"time"

	"github.com/localsnap/localsnap/cluster/internal/raftlog"
)

// With a journal, an append takes one flush instead of two (see package raftlog). An older version would ignore the
// entries that a crash leaves there. So a member starts its journal only once its state has journalFormat. Until
// then, the operator can go back to an older version.
const journalFormat = 15

// ownerSuffix follows the ID under keyMember from the first journal on. The format alone would not stop an older
// version, because fsm.db has the format of the last clean stop: that version would vote before it applied the upgrade.
// But each version first compares keyMember with its ID, and otherwise stops with "the directory belongs to server ...".
const ownerSuffix = " of localsnap version 0.12.0 or later"

// ownerID returns the ID in the value of keyMember.
func ownerID(stored []byte) string { return strings.TrimSuffix(string(stored), ownerSuffix) }

// startJournal waits for journalFormat, and starts the journal. It returns earlier if the member stops.
func (n *Node) startJournal() {
	for n.format() < journalFormat {
		select {
		case <-time.After(n.config.Timeout / 4):
		case <-n.closing:
			return
		}
	}

	if err := n.disk.barOlderVersions(n.self.ID); err != nil {
		return // the member has failed
	}
	if err := n.disk.StartJournal(); errors.Is(err, raftlog.ErrNoJournal) && n.disk.err() == nil {
		n.config.Log.Warn("cluster: changes are slower until this server restarts", "err", err)
	}
}

// barOlderVersions keeps the versions without a journal from opening the directory of a member.
func (g *guard) barOlderVersions(id string) error {
	stored, err := g.Get(keyMember)
	if err != nil || string(stored) == id+ownerSuffix {
		return err
	}
	return g.Set(keyMember, []byte(id+ownerSuffix))
}

// StartJournal fails the disk like any write, unless a sound disk cannot create the file, as when it is full.
func (g *guard) StartJournal() error {
	var harmless error
	err := g.write("start the log's journal", func() error {
		err := g.disk.StartJournal()
		damaged := errors.As(fileError(g.path, err), new(*DamageError))
		if errors.Is(err, raftlog.ErrNoJournal) && !damaged {
			harmless = err
			return nil
		}
		return err
	})
	return errors.Join(err, harmless)
}
