package netpath

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/internal/durable"
	"github.com/localsnap/localsnap/internal/sleep"
)

// The files in a node's directory. With them, the nodes find each other after a power failure without a leader.
// A node that has never had a storage address has neither.
const (
	ownFile   = "storage-addresses.json"
	peersFile = "paths.json"
)

// ownRecord is the content of ownFile. Both a command and a flag can name the addresses, and the later change wins.
type ownRecord struct {
	Addresses []netip.Addr
	Flag      []netip.Addr `json:",omitempty"` // Config.Flag when the record was written
}

// peersRecord is the content of peersFile.
type peersRecord struct {
	Nodes   []inventory.Peer
	Own     []netip.Addr            // the node's storage addresses when the record was written
	Reached map[string][]netip.Addr // the storage addresses that have ever answered, by main address
}

// readRecord reads a file in dir into a new record. A missing file is an empty record.
func readRecord[T ownRecord | peersRecord](dir, name string) (record T, err error) {
	path := filepath.Join(dir, name)
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return record, nil
	}
	if err != nil {
		return record, err
	}
	if err := json.Unmarshal(text, &record); err != nil {
		return *new(T), fmt.Errorf("%s: %w", path, err)
	}
	return record, nil
}

func encode[T ownRecord | peersRecord](record T) []byte {
	text, _ := json.MarshalIndent(record, "", "  ") // strings and addresses cannot fail
	return append(text, '\n')
}

// Prepare records the storage addresses for the next start of the node with the directory dir. flag is the
// Config.Flag that it will have.
func Prepare(dir string, storage, flag []netip.Addr) error {
	path := filepath.Join(dir, ownFile)
	if err := durable.WriteFile(path, encode(ownRecord{storage, flag})); err != nil {
		return err
	}
	var owner syscall.Stat_t
	if err := syscall.Stat(dir, &owner); err != nil || os.Geteuid() != 0 {
		return err
	}
	return os.Lchown(path, int(owner.Uid), int(owner.Gid)) // root runs the command, but not the node
}

// loadOwn returns the node's storage addresses.
func (t *Table) loadOwn() []netip.Addr {
	record, err := readRecord[ownRecord](t.cfg.Dir, ownFile)
	if err == nil {
		err = Check(t.cfg.Address, record.Addresses, t.cfg.Identity != nil)
	}
	if err != nil {
		t.cfg.Log.Error("cannot use the stored storage addresses; name them again with localsnap node set", "err", err)
	}
	if err != nil || !slices.Equal(record.Flag, t.cfg.Flag) {
		return t.cfg.Flag
	}
	return record.Addresses
}

// saveFlag records that the flag has changed, so that changing it back does not revive an older command.
func (t *Table) saveFlag() {
	record, err := readRecord[ownRecord](t.cfg.Dir, ownFile)
	if err != nil || slices.Equal(record.Flag, t.cfg.Flag) {
		return
	}
	if err := Prepare(t.cfg.Dir, t.cfg.Flag, t.cfg.Flag); err != nil {
		t.cfg.Log.Warn("cannot record the storage addresses", "err", err)
	}
}

// loadPeers reads peersFile. The leader sends its content again, so a failure is only logged.
func (t *Table) loadPeers() peersRecord {
	record, err := readRecord[peersRecord](t.cfg.Dir, peersFile)
	if err != nil {
		t.cfg.Log.Warn("cannot read the peers' storage addresses; using the main network until the leader sends them", "err", err)
	}
	return record
}

// restore applies the content of peersFile. mu must be held.
func (t *Table) restore(record peersRecord) {
	t.listed = record.Nodes
	t.updatePeers()
	if !slices.Equal(record.Own, t.own) { // the node may be on other cables now
		return
	}
	for _, p := range t.others() {
		for _, path := range p.paths[1:] {
			path.reached = slices.Contains(record.Reached[p.at.String()], path.storage)
		}
	}
}

// savePeers keeps peersFile current until the Table is closed. It has its own goroutine, because a slow
// disk must not delay a switch.
func (t *Table) savePeers() {
	var saved []byte
	for {
		select {
		case <-t.ctx.Done():
			return
		case <-t.unsaved:
		}
		record := t.peersRecord()
		text := encode(record)
		if len(record.Nodes) == 0 || slices.Equal(text, saved) {
			continue
		}
		if err := durable.WriteFile(filepath.Join(t.cfg.Dir, peersFile), text); err != nil {
			t.cfg.Log.Debug("cannot save the peers' storage addresses, retrying", "err", err)
			sleep.For(t.ctx, listenPause)
			signal(t.unsaved)
			continue
		}
		saved = text
	}
}

func (t *Table) peersRecord() peersRecord {
	t.mu.Lock()
	defer t.mu.Unlock()
	record := peersRecord{Nodes: t.listed, Own: t.own, Reached: make(map[string][]netip.Addr)}
	for _, p := range t.others() {
		for _, path := range p.paths[1:] {
			if path.reached {
				record.Reached[p.at.String()] = append(record.Reached[p.at.String()], path.storage)
			}
		}
	}
	return record
}
