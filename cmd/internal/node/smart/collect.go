package smart

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/localsnap/localsnap/internal/program"
)

const (
	// runTimeout bounds one run of smartctl, because a failing drive can hang it.
	runTimeout = time.Minute
	// maxRuns is the number of drives that are read at once.
	maxRuns = 8
)

// A device is an entry of smartctl --scan.
type device struct{ Name, Type string }

// Collect reads the health of all drives that are awake, and updates file. It needs root.
func Collect(ctx context.Context, file string, log *slog.Logger) error {
	out, err := smartctl(ctx, "--scan")
	if err != nil {
		return err
	}
	var scan struct{ Devices []device }
	if err := json.Unmarshal(out, &scan); err != nil {
		return fmt.Errorf("smartctl --scan has printed no JSON: install smartmontools 7.0 or later: %w", err)
	}
	var mu sync.Mutex
	readings := make(map[string]map[device]reading) // by serial number
	var runs errgroup.Group
	runs.SetLimit(maxRuns)
	for _, d := range scan.Devices {
		runs.Go(func() error {
			out, err := smartctl(ctx, d.arguments()...)
			r, known := parse(out)
			if !known {
				log.Info("no health data: the drive sleeps, or does not support SMART", "device", d.Name, "err", err)
				return nil
			}
			mu.Lock()
			defer mu.Unlock()
			if readings[r.serial] == nil {
				readings[r.serial] = make(map[device]reading)
			}
			readings[r.serial][d] = r
			return nil
		})
	}
	if err := errors.Join(runs.Wait(), ctx.Err()); err != nil {
		return err
	}
	now := time.Now()
	records, err := load(file, now)
	if err != nil && !errors.Is(err, fs.ErrNotExist) { // only the history of the counts is lost
		log.Warn("cannot read the previous readings, so the counts of bad sectors start over", "err", err)
	}
	return save(file, update(records, readings, now))
}

// update returns the records after a run. A serial number that two drives report identifies neither.
func update(records map[string]record, readings map[string]map[device]reading, now time.Time) map[string]record {
	updated := make(map[string]record)
	maps.Copy(updated, records)
	for serial, all := range readings {
		if !isOneDrive(all) {
			delete(updated, serial)
			continue
		}
		byName := func(a, b device) int { return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Type, b.Type)) }
		var failed bool
		r := records[serial]
		for _, d := range slices.SortedFunc(maps.Keys(all), byName) {
			r.apply(all[d], now)
			failed = failed || all[d].passed == some(false)
		}
		r.Failed = r.Failed || failed // a controller may answer "passed" in place of its drive
		updated[serial] = r
	}
	return updated
}

// isOneDrive reports whether devices with the same serial number are ways to one drive. The scan lists a drive that a
// RAID controller passes through twice: as a disk, and as a port of the controller, with a type such as megaraid,0.
func isOneDrive(readings map[device]reading) bool {
	var disks, ports int
	names := make(map[wwn]bool)
	for d, r := range readings {
		names[r.wwn] = true
		if strings.Contains(d.Type, ",") {
			ports++
		} else {
			disks++
		}
	}
	haveOneName := len(names) == 1 && !names[wwn{}]
	return haveOneName || disks <= 1 && ports <= 1
}

// arguments returns those with which smartctl reads the device, unless it sleeps.
func (d device) arguments() []string {
	kind := d.Type
	if kind == "scsi" { // the scan opens no device, and so takes SATA and USB drives for SCSI
		kind = "auto"
		vendor, _ := os.ReadFile(filepath.Join("/sys/block", filepath.Base(d.Name), "device/vendor"))
		if strings.TrimSpace(string(vendor)) == "ATA" {
			kind = "sat" // the detection can wake some disks
		}
	}
	return []string{"--all", "--log=devstat", "--nocheck=standby", "--device=" + kind, d.Name}
}

// smartctl returns the JSON output of a run. Its exit status is a mask of findings, so a nonzero status is not an error.
func smartctl(ctx context.Context, args ...string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, runTimeout)
	defer cancel()
	cmd, err := program.Command(ctx, "smartctl", append([]string{"--json"}, args...)...)
	if err != nil {
		return nil, err
	}
	type result struct {
		out string
		err error
	}
	done := make(chan result, 1)
	// No signal ends a smartctl that hangs in the kernel. The goroutine that waits for it then lasts until localsnap exits.
	go func() {
		out, _, err := program.Capture(cmd, maxFile)
		done <- result{out, err}
	}()
	select {
	case r := <-done:
		if r.out == "" {
			return nil, r.err
		}
		return []byte(r.out), nil
	case <-ctx.Done():
		return nil, fmt.Errorf("smartctl: %w", ctx.Err())
	}
}

// save replaces file with one that all users can read.
func save(file string, records map[string]record) error {
	text, err := json.Marshal(records)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
		return err
	}
	draft := file + ".tmp"
	if err := os.WriteFile(draft, text, 0o644); err != nil {
		return err
	}
	return os.Rename(draft, file) // after a crash, the next run replaces a torn file
}
