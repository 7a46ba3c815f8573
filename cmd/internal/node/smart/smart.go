// Package smart passes the health of a machine's drives from smartctl to its node.
//
// smartctl needs root, and the node has no access to devices. So a timer runs [Collect] as root, which leaves a
// file that only root can write. The node reads that file with [Read], and matches its drives by serial number.
package smart

import (
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"os"
	"time"

	"github.com/localsnap/localsnap/chunkserver/inventory"
)

const (
	// maxAge is how long a reading counts. A disk that sleeps at each run keeps its last one.
	maxAge = 30 * 24 * time.Hour
	// maxFile bounds the file and each output of smartctl, in bytes.
	maxFile = 4 << 20
)

// load returns the records that are not too old, by serial number.
func load(file string, now time.Time) (map[string]record, error) {
	f, err := os.Open(file)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	var records map[string]record
	if err := json.NewDecoder(io.LimitReader(f, maxFile)).Decode(&records); err != nil {
		return nil, fmt.Errorf("read %s: %w", file, err)
	}
	maps.DeleteFunc(records, func(_ string, r record) bool { return now.Sub(r.Read) > maxAge })
	return records, nil
}

// Readings holds the health of drives, by serial number.
type Readings map[string]inventory.Health

// Read returns the readings in the file that Collect has written.
func Read(file string) (Readings, error) {
	records, err := load(file, time.Now())
	readings := make(Readings)
	for serial, r := range records {
		if time.Since(r.Grew) > growthTime {
			r.NewBadSectors = 0
		}
		readings[serial] = r.Health
	}
	return readings, err
}

// Assign sets the health of each drive and journal device that has a reading. Drives on one device get the same.
func (r Readings) Assign(drives []inventory.Drive) {
	for i, d := range drives {
		drives[i].Health = r.of(d.Serial)
		if d.Journal != nil {
			d.Journal.Health = r.of(d.Journal.Serial)
		}
	}
}

// of returns the reading of a device, or nil.
func (r Readings) of(serial string) *inventory.Health {
	if h, known := r[serial]; known {
		return &h
	}
	return nil
}
