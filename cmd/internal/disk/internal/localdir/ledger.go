package localdir

import (
	"encoding/binary"
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

const (
	ledgerName = "cache-usage"
	recordSize = 16

	// lastFullRecord is the index of the record that follows those of the shards.
	lastFullRecord = shardCount

	// unknown is the value of a missing or corrupt record.
	unknown = -1
)

// A ledgerFile is the open ledger, through which processes share the cache's size. Each record is a little-endian 64-bit value,
// followed by its complement.
//
// Invariant: a shard's record is unknown, or at least the size of its files. A record rises before a write and falls
// after a deletion, so a kill can only leave it too high. A power failure can leave it too low. Eviction corrects both.
type ledgerFile struct{ file *os.File }

// usage is the content of the ledger.
type usage struct {
	shards   [shardCount]int64 // in bytes
	lastFull int64             // the Unix time of any process's last Evict
}

func (u usage) total() (bytes int64) {
	for _, size := range u.shards {
		bytes += max(size, 0)
	}
	return bytes
}

// openLedger opens or creates the ledger. Each operation opens it again, because a user may have deleted it.
// After an error, the returned ledger has only unknown records, and its writes fail.
func (d *Dir) openLedger() (ledgerFile, error) {
	if stat, err := statAt(d.own, ledgerName); err == nil && !isPlain(stat) {
		if err := removeAt(d.own, ledgerName); err != nil {
			return ledgerFile{}, fmt.Errorf("the cache's ledger is not a regular file: %w", err)
		}
	}

	file, err := openAt(d.own, ledgerName, unix.O_RDWR|unix.O_CREAT|unix.O_NOATIME)
	return ledgerFile{file}, err
}

func (l ledgerFile) close() { l.file.Close() }

func (l ledgerFile) read() (u usage) {
	var records [(lastFullRecord + 1) * recordSize]byte
	_, _ = l.file.ReadAt(records[:], 0) // a record that stays zero is unknown

	for i := range u.shards {
		u.shards[i] = decodeRecord(records[i*recordSize:])
	}
	u.lastFull = decodeRecord(records[lastFullRecord*recordSize:])
	return u
}

func decodeRecord(record []byte) int64 {
	const maxValue = 1 << 56 // keeps the total from overflowing
	value := binary.LittleEndian.Uint64(record)
	if value > maxValue || binary.LittleEndian.Uint64(record[8:]) != ^value {
		return unknown
	}
	return int64(value)
}

func (l ledgerFile) write(index int, value int64) error {
	var record [recordSize]byte
	binary.LittleEndian.PutUint64(record[:], uint64(value))
	binary.LittleEndian.PutUint64(record[8:], ^uint64(value))

	_, err := l.file.WriteAt(record[:], int64(index)*recordSize)
	return err
}
