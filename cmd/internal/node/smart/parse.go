package smart

import (
	"encoding/json"
	"errors"
	"regexp"
	"strconv"
	"strings"
)

// An optional is a value that an output may lack. One of an unexpected type counts as missing.
type optional[T bool | uint8 | int | uint64 | float64] struct {
	value T
	known bool
}

func some[T bool | int](value T) optional[T] { return optional[T]{value, true} }

func (o *optional[T]) UnmarshalJSON(text []byte) error {
	o.known = string(text) != "null" && json.Unmarshal(text, &o.value) == nil
	return nil
}

// output has the fields of smartctl --json that tell a drive's health.
type output struct {
	Serial   string `json:"serial_number"`
	Firmware string `json:"firmware_version"`
	WWN      wwn

	Status struct {
		Passed optional[bool]
	} `json:"smart_status"`

	NVMe struct {
		CriticalWarning optional[uint8]   `json:"critical_warning"`
		PercentageUsed  optional[int]     `json:"percentage_used"`
		MediaErrors     optional[float64] `json:"media_errors"` // it has 128 bits
	} `json:"nvme_smart_health_information_log"`

	ATA struct {
		Table []attribute
	} `json:"ata_smart_attributes"`
	Statistics struct {
		Pages []struct{ Table []statistic }
	} `json:"ata_device_statistics"`

	SCSIDefects optional[uint64] `json:"scsi_grown_defect_list"`
	SCSIWear    optional[int]    `json:"scsi_percentage_used_endurance_indicator"`
}

// A wwn is the World Wide Name of an ATA drive, or zero.
type wwn struct{ NAA, OUI, ID uint64 }

// An attribute is a row of an ATA drive's table. Vendors reuse IDs, so only ID and name together identify one.
type attribute struct {
	ID         int
	Name       string
	Value      optional[int] // normalized; it usually falls from 100
	WhenFailed string        `json:"when_failed"` // "now", "past" or empty
	Raw        struct{ String string }
}

// A statistic is a row of an ATA drive's device statistics, whose meaning is the same for all vendors.
type statistic struct {
	Name  string
	Value optional[int] // missing unless the drive marks it as valid
}

// A reading is what one run of smartctl has told about a drive.
type reading struct {
	serial string
	wwn    wwn

	passed          optional[bool]
	criticalWarning optional[uint8]
	badSectors      counters

	standardWear optional[int] // percent
	vendorWear   optional[int] // percent
	// noLifeLeft is set if the vendor's attribute is 0 and has not failed. Drives that do not maintain it report that too.
	noLifeLeft bool
}

// parse returns the reading in an output. known is false if it lacks the serial number, or all values.
func parse(text []byte) (r reading, known bool) {
	var o output
	err := json.Unmarshal(text, &o)
	if _, skippedField := errors.AsType[*json.UnmarshalTypeError](err); err != nil && !skippedField {
		return reading{}, false
	}
	r = reading{
		serial: strings.TrimSpace(o.Serial), wwn: o.WWN,
		passed: o.Status.Passed, criticalWarning: o.NVMe.CriticalWarning,
		badSectors: o.badSectors(), standardWear: o.standardWear(),
	}
	r.vendorWear, r.noLifeLeft = o.vendorWear()

	hasVerdict := r.passed.known || r.criticalWarning.known
	hasWear := r.standardWear.known || r.vendorWear.known || r.noLifeLeft
	hasHealth := hasVerdict || hasWear || len(r.badSectors) > 0
	return r, r.serial != "" && hasHealth
}

var (
	sectorAttributes = map[int]counter{5: reallocated, 197: pending, 198: uncorrectable}
	// sectorAttributeName excludes Current_Pending_ECC_Cnt, which flips between 0 and 1 on a healthy Crucial SSD.
	sectorAttributeName = regexp.MustCompile(`Realloc|Retired|Pending_Sector|Uncorrect`)
)

func (o *output) badSectors() counters {
	found := make(counters)
	if errs := o.NVMe.MediaErrors; errs.known {
		const most = 1 << 53
		found[reallocated] = uint64(min(max(errs.value, 0), most))
	}
	if o.SCSIDefects.known {
		found[reallocated] = o.SCSIDefects.value
	}
	for _, a := range o.ATA.Table {
		counter, usualID := sectorAttributes[a.ID]
		if count, known := a.raw(); known && usualID && sectorAttributeName.MatchString(a.Name) {
			found[counter] = uint64(count)
		}
	}
	return found
}

// raw returns the attribute's raw value. Other counters may follow that in parentheses.
func (a attribute) raw() (value int64, known bool) {
	number, _, _ := strings.Cut(a.Raw.String, " ")
	parsed, err := strconv.ParseUint(number, 10, 32)
	return int64(parsed), err == nil
}

// standardWear returns the endurance indicator that the standard of the drive's protocol defines.
func (o *output) standardWear() optional[int] {
	for _, page := range o.Statistics.Pages {
		for _, s := range page.Table {
			if s.Name == "Percentage Used Endurance Indicator" {
				return s.Value
			}
		}
	}
	if o.SCSIWear.known {
		return o.SCSIWear
	}
	return o.NVMe.PercentageUsed
}

const ssdLifeLeft = 231

// lifeAttributes has the attributes that tell the percentage of an SSD's life that is left.
var lifeAttributes = map[int]string{
	177: "Wear_Leveling_Count", 202: "Percent_Lifetime_Remain", ssdLifeLeft: "SSD_Life_Left", 233: "Media_Wearout_Indicator",
}

// vendorWear returns the wear in the first attribute that tells it. See [reading] for noLifeLeft.
func (o *output) vendorWear() (wear optional[int], noLifeLeft bool) {
	for _, a := range o.ATA.Table {
		if name, usualID := lifeAttributes[a.ID]; !usualID || a.Name != name || !a.Value.known {
			continue
		}
		left := o.lifeLeft(a)
		if left == 0 && a.WhenFailed == "" {
			noLifeLeft = true
		} else if 0 <= left && left <= 100 {
			return some(100 - left), false
		}
	}
	return optional[int]{}, noLifeLeft
}

// lifeLeft returns the percentage in one of lifeAttributes. That is the normalized value, except on the Kingston A400
// and its relatives. They have it in the raw value, and some count the normalized one up from 0.
func (o *output) lifeLeft(a attribute) int {
	raw, known := a.raw()
	if a.ID != ssdLifeLeft || !known || raw > 100 {
		return a.Value.value
	}
	isA400 := strings.HasPrefix(o.Firmware, "SBFK")
	countsUp := a.Value.value+int(raw) == 100 && a.Value.value < int(raw)
	if isA400 || countsUp {
		return int(raw)
	}
	return a.Value.value
}
