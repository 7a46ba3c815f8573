package smart

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/internal/inventory"
)

func TestParse(t *testing.T) {
	const passed = `"serial_number": " S1 ", "smart_status": {"passed": true}`
	for text, want := range map[string]*inventory.Health{
		``:                                    nil,
		`{"smart_status": {"passed": false}}`: nil,
		`{"serial_number": "S1"}`:             nil,
		`{"serial_number": "S1", "smart_status": {"passed": false}}`:                                                                {Failed: true},
		`{` + passed + `, "scsi_grown_defect_list": 7, "scsi_percentage_used_endurance_indicator": 0}`:                              {BadSectors: 7, Wear: new(0)},
		`{` + passed + `, "nvme_smart_health_information_log": {"critical_warning": 4, "percentage_used": 255, "media_errors": 3}}`: {CriticalWarning: 4, Wear: new(255), BadSectors: 3},
		`{` + passed + `, "ata_smart_attributes": {"table": [
			{"id": 5, "name": "Reallocated_Sector_Ct", "raw": {"string": "8 (2000 0)"}},
			{"id": 177, "name": "Wear_Leveling_Count", "value": 9, "raw": {"string": "2700"}},
			{"id": 197, "name": "Current_Pending_Sector", "raw": {"string": "2"}},
			{"id": 198, "name": "Offline_Uncorrectable", "raw": {"string": "1"}}]}}`: {BadSectors: 10, Wear: new(91)},
		`{` + passed + `, "ata_smart_attributes": {"table": [
			{"id": 198, "name": "Host_Reads_GiB", "raw": {"string": "900"}},
			{"id": 231, "name": "SSD_Life_Left", "value": 0, "raw": {"string": "97"}},
			{"id": 233, "name": "Flash_Writes_GiB", "value": 1, "raw": {"string": "900"}}]}}`: {},
	} {
		serial, got, known := parse([]byte(text))
		if known != (want != nil) || known && (serial != "S1" || !cmp.Equal(got, *want)) {
			t.Errorf("%s: got %q, %+v, %t", text, serial, got, known)
		}
	}
}

func TestOnlyRecentGrowthCounts(t *testing.T) {
	var r record
	for _, c := range []struct {
		day          int
		count, fresh uint64
	}{{0, 6, 0}, {1, 6, 0}, {2, 8, 2}, {5, 9, 3}, {11, 9, 3}, {13, 9, 0}} {
		r = r.follow(inventory.Health{BadSectors: c.count}, time.Date(2026, 1, 1+c.day, 0, 0, 0, 0, time.UTC))
		if r.NewBadSectors != c.fresh {
			t.Errorf("day %d: %d new bad sectors, want %d", c.day, r.NewBadSectors, c.fresh)
		}
	}
}

// The stand-in for smartctl has a failing drive, two with the same serial number, and one that may sleep.
const standIn = `#!/bin/sh
drive() { echo "{\"serial_number\": \"$1\", \"smart_status\": {\"passed\": $2}}"; }
case "$*" in
*--scan) echo '{"devices": [{"name": "a", "type": "scsi"}, {"name": "b", "type": "nvme"}, {"name": "c", "type": "nvme"}, {"name": "d", "type": "scsi"}]}' ;;
*--nocheck=standby*" a") drive failing false; exit 8 ;;
*" b" | *" c") drive twin false ;;
*" d") if [ -n "$ASLEEP" ]; then echo {}; exit 2; fi; drive sleepy true ;;
esac
`

func TestCollect(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "smartctl"), []byte(standIn), 0o755); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", dir)
	file := filepath.Join(dir, "smart", "drives.json")
	for _, asleep := range []string{"", "yes"} {
		t.Setenv("ASLEEP", asleep)
		if err := Collect(t.Context(), file, slog.New(slog.DiscardHandler)); err != nil {
			t.Fatal(err)
		}
		got, err := Read(file)
		if want := (Readings{"failing": {Failed: true}, "sleepy": {}}); err != nil || !cmp.Equal(got, want) {
			t.Errorf("got %+v, %v", got, err)
		}
	}
}

func TestAssign(t *testing.T) {
	var drives []inventory.Drive
	for _, serial := range []string{"a", "usb", "usb", "", "other"} {
		drives = append(drives, inventory.Drive{Hardware: inventory.Hardware{Serial: serial}})
	}
	Readings{"a": {}, "usb": {}}.Assign(drives)
	for i, d := range drives {
		if (d.Health != nil) != (i == 0) {
			t.Errorf("drive %d has the health %+v", i, d.Health)
		}
	}
}
