package snapstore

import (
	"encoding/json"
	"fmt"
	"hash/crc64"
	"os"
	"path/filepath"
	"strings"

	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/internal/durable"
)

// A description is the content of meta.json.
type description struct {
	raft.SnapshotMeta
	CRC []byte // CRC-64 of state.bin

	// Checksum covers the other fields. Versions up to 0.7.0 ignore it, and do not write it.
	Checksum string
}

// sum returns the value for Checksum. It names each field, so that a library with more fields
// computes the same value.
func (d description) sum() string {
	hash := crc64.New(ecma)
	fmt.Fprintf(hash, "%d %q %d %d %d %d %x", d.Version, d.ID, d.Index, d.Term, d.ConfigurationIndex, d.Size, d.CRC)
	for _, s := range d.Configuration.Servers {
		fmt.Fprintf(hash, " %d %q %q", s.Suffrage, s.ID, s.Address)
	}
	return fmt.Sprintf("%016x", hash.Sum64())
}

// write stores the description durably in the directory of a snapshot.
func (d description) write(dir string) error {
	d.Checksum = d.sum()
	data, err := json.Marshal(d)
	if err != nil {
		return err
	}
	return durable.WriteFile(filepath.Join(dir, descriptionFile), data)
}

// readDescription reads and verifies the description in the directory of a snapshot.
func readDescription(dir string) (d description, err error) {
	path := filepath.Join(dir, descriptionFile)
	data, err := os.ReadFile(path)
	if err != nil {
		return d, missingIsDamage(err)
	}
	if err := json.Unmarshal(data, &d); err != nil {
		return d, damage(path, err.Error())
	}

	if d.Checksum != "" && d.Checksum != d.sum() {
		return d, damage(path, "it does not match its checksum")
	}

	n, _ := parseName(strings.TrimSuffix(filepath.Base(dir), tmpSuffix))
	samePosition := d.Term == n.term && d.Index == n.index
	if d.ID != n.String() || !samePosition {
		return d, damage(path, "it describes another snapshot")
	}
	return d, nil
}
