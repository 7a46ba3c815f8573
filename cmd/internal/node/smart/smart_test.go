package smart

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// healthAfter returns the health of a drive after hourly outputs, which are given without its serial number.
func healthAfter(t *testing.T, outputs ...string) inventory.Health {
	t.Helper()
	var r record
	for hour, fields := range outputs {
		next, known := parse([]byte(`{"serial_number": " S1 ", ` + fields + `}`))
		if !known || next.serial != "S1" {
			t.Fatalf("no reading of S1 in %s", fields)
		}
		r.apply(next, time.Date(2026, 1, 1, hour, 0, 0, 0, time.UTC))
	}
	return r.Health
}

const (
	passed = `"smart_status": {"passed": true}`
	failed = `"smart_status": {"passed": false}`
)

func table(rows ...string) string {
	return `"ata_smart_attributes": {"table": [` + strings.Join(rows, ",") + `]}`
}

func row(id int, name string, value int, raw string) string {
	return fmt.Sprintf(`{"id": %d, "name": %q, "value": %d, "when_failed": "", "raw": {"string": %q}}`, id, name, value, raw)
}

func TestHealth(t *testing.T) {
	sectors := func(raw string) string { return row(5, "Reallocated_Sector_Ct", 100, raw) }
	waiting := func(raw string) string { return row(197, "Current_Pending_Sector", 100, raw) }
	ecc := func(raw string) string { return table(sectors("0"), row(197, "Current_Pending_ECC_Cnt", 100, raw)) }
	life := func(left int) string { return table(row(177, "Wear_Leveling_Count", left, "2700")) }
	const (
		standard = `"ata_device_statistics": {"pages": [{"table": [{"name": "Percentage Used Endurance Indicator", "value": 12}]}]}`
		nvme     = `"nvme_smart_health_information_log": {"critical_warning": 4, "percentage_used": 255, "media_errors": 3}`
	)
	type health = inventory.Health
	for name, c := range map[string]struct {
		outputs []string
		want    health
	}{
		"SCSI": {[]string{`"scsi_grown_defect_list": 7, "scsi_percentage_used_endurance_indicator": 0`}, health{BadSectors: 7, Wear: new(0)}},
		"NVMe": {[]string{nvme}, health{CriticalWarning: 4, Wear: new(255), BadSectors: 3}},
		"ATA": {
			[]string{table(sectors("8 (2000 0)"), row(177, "Wear_Leveling_Count", 9, "1"), waiting("2"), row(198, "Offline_Uncorrectable", 100, "1"))},
			health{BadSectors: 10, Wear: new(91)},
		},
		"reused IDs":             {[]string{passed + "," + table(row(198, "Host_Reads_GiB", 1, "900"), row(233, "Flash_Writes_GiB", 1, "900"))}, health{}},
		"a recovery":             {[]string{failed, passed}, health{}},
		"a new A400":             {[]string{table(row(231, "SSD_Life_Left", 4, "96"))}, health{Wear: new(4)}},
		"a worn A400":            {[]string{`"firmware_version": "SBFK61E1",` + table(row(231, "SSD_Life_Left", 95, "5"))}, health{Wear: new(95)}},
		"MX500":                  {[]string{ecc("0"), ecc("1")}, health{}},
		"the standard wear":      {[]string{life(3) + "," + standard}, health{Wear: new(12)}},
		"a missing standard one": {[]string{life(3) + "," + standard, life(3)}, health{Wear: new(12)}},

		"a missing verdict":     {[]string{failed, life(50)}, health{Failed: true, Wear: new(50)}},
		"a missing log":         {[]string{nvme, passed}, health{CriticalWarning: 4, Wear: new(255), BadSectors: 3}},
		"a table that returns":  {[]string{table(sectors("8")), passed, table(sectors("8"))}, health{BadSectors: 8}},
		"a table that is late":  {[]string{passed, table(sectors("8"))}, health{BadSectors: 8}},
		"a missing table":       {[]string{table(sectors("8")), table(sectors("9")), passed}, health{BadSectors: 9, NewBadSectors: 1}},
		"a missing counter":     {[]string{table(sectors("8"), waiting("5")), table(sectors("9"), waiting("-"))}, health{BadSectors: 14, NewBadSectors: 1}},
		"values of an odd type": {[]string{`"smart_status": {"passed": "yes"}, "wwn": 1,` + life(5)}, health{Wear: new(95)}},

		"a life that is always 0": {[]string{life(0), life(0)}, health{}},
		"a life that falls to 0":  {[]string{life(1), life(0), life(0)}, health{Wear: new(100)}},
		"a life that has failed":  {[]string{strings.Replace(life(0), `""`, `"now"`, 1)}, health{Wear: new(100)}},
	} {
		if diff := cmp.Diff(c.want, healthAfter(t, c.outputs...)); diff != "" {
			t.Errorf("%s: %s", name, diff)
		}
	}
}

func TestOutputsWithoutAReading(t *testing.T) {
	for _, text := range []string{``, `[]`, `{` + failed + `}`, `{"serial_number": "S1"}`, `{"serial_number": "S1", ` + failed} {
		if r, known := parse([]byte(text)); known {
			t.Errorf("%s: got %+v", text, r)
		}
	}
}

func TestOnlyRecentGrowthCounts(t *testing.T) {
	var r record
	for _, c := range []struct {
		day          int
		count, fresh uint64
	}{{0, 6, 0}, {1, 6, 0}, {2, 8, 2}, {5, 9, 3}, {11, 9, 3}, {13, 9, 0}} {
		r.apply(reading{badSectors: counters{reallocated: c.count}}, time.Date(2026, 1, 1+c.day, 0, 0, 0, 0, time.UTC))
		if r.NewBadSectors != c.fresh {
			t.Errorf("day %d: %d new bad sectors, want %d", c.day, r.NewBadSectors, c.fresh)
		}
	}
}

func TestOneSerialNumberTwice(t *testing.T) {
	sda, sdb, port := device{"/dev/sda", "scsi"}, device{"/dev/sdb", "scsi"}, device{"/dev/bus/0", "megaraid,0"}
	good, bad, named := reading{passed: some(true)}, reading{passed: some(false)}, reading{passed: some(false), wwn: wwn{ID: 1}}
	for name, c := range map[string]struct {
		readings map[device]reading
		failed   bool
	}{
		"a disk and its port": {map[device]reading{sda: good, port: bad}, true},
		"two paths":           {map[device]reading{sda: named, sdb: named}, true},
		"two enclosures":      {map[device]reading{sda: bad, sdb: bad}, false},
	} {
		records := update(nil, map[string]map[device]reading{"S1": c.readings}, time.Now())
		if r, known := records["S1"]; known != c.failed || r.Failed != c.failed {
			t.Errorf("%s: got %+v", name, records)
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
	tier.Full(t)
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
	for _, serial := range []string{"shared", "shared", "", "other"} {
		drives = append(drives, inventory.Drive{Hardware: inventory.Hardware{Serial: serial}})
	}
	journal := &inventory.Journal{Hardware: inventory.Hardware{Serial: "shared"}}
	drives[3].Journal = journal
	Readings{"shared": {}}.Assign(drives)
	if journal.Health == nil {
		t.Error("the journal device has no health")
	}
	for i, d := range drives {
		if (d.Health != nil) != (d.Serial == "shared") {
			t.Errorf("drive %d has the health %+v", i, d.Health)
		}
	}
}
