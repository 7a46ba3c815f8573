package smart

import (
	"encoding/json"
	"regexp"
	"strconv"
	"strings"

	"github.com/localsnap/localsnap/internal/inventory"
)

// output has the fields of smartctl --json --all that tell a drive's health.
type output struct {
	Serial string `json:"serial_number"`
	Status *struct {
		Passed *bool
	} `json:"smart_status"`

	NVMe *struct {
		CriticalWarning uint8   `json:"critical_warning"`
		PercentageUsed  *int    `json:"percentage_used"`
		MediaErrors     float64 `json:"media_errors"` // it has 128 bits
	} `json:"nvme_smart_health_information_log"`

	ATA struct {
		Table []attribute
	} `json:"ata_smart_attributes"`

	SCSIDefects uint64 `json:"scsi_grown_defect_list"`
	SCSIWear    *int   `json:"scsi_percentage_used_endurance_indicator"`
}

// An attribute is a row of an ATA drive's table. Vendors reuse IDs, so only ID and name together identify one.
type attribute struct {
	ID    int
	Name  string
	Value int // normalized; it usually falls from 100
	Raw   struct{ String string }
}

var (
	badSectorName = regexp.MustCompile(`Realloc|Retired|Pending|Uncorrect`)
	// lifeLeftNames has the attributes whose normalized value is the percentage of an SSD's life that is left.
	lifeLeftNames = map[int]string{177: "Wear_Leveling_Count", 202: "Percent_Lifetime_Remain", 231: "SSD_Life_Left", 233: "Media_Wearout_Indicator"}
)

// parse returns the serial number and the health in an output. known is false if it lacks either.
func parse(text []byte) (serial string, h inventory.Health, known bool) {
	var o output
	if json.Unmarshal(text, &o) != nil {
		return "", h, false
	}
	assessed := o.Status != nil && o.Status.Passed != nil
	h.Failed = assessed && !*o.Status.Passed
	switch {
	case o.NVMe != nil:
		const most = 1 << 53
		h.CriticalWarning, h.Wear, h.BadSectors = o.NVMe.CriticalWarning, o.NVMe.PercentageUsed, uint64(min(o.NVMe.MediaErrors, most))
	case len(o.ATA.Table) > 0:
		h.BadSectors, h.Wear = judgeAttributes(o.ATA.Table)
	default:
		h.BadSectors, h.Wear = o.SCSIDefects, o.SCSIWear
	}
	serial = strings.TrimSpace(o.Serial)
	return serial, h, serial != "" && (assessed || o.NVMe != nil || len(o.ATA.Table) > 0)
}

func judgeAttributes(table []attribute) (badSectors uint64, wear *int) {
	const reallocated, pending, uncorrectable = 5, 197, 198
	counts := make(map[int]uint64)
	for _, a := range table {
		if badSectorName.MatchString(a.Name) {
			number, _, _ := strings.Cut(a.Raw.String, " ") // other counters may follow in parentheses
			counts[a.ID], _ = strconv.ParseUint(number, 10, 32)
		}
		// Some drives that do not maintain a normalized value report 0.
		if a.Name == lifeLeftNames[a.ID] && 0 < a.Value && a.Value <= 100 && wear == nil {
			wear = new(100 - a.Value)
		}
	}
	return counts[reallocated] + max(counts[pending], counts[uncorrectable]), wear // the last two count the same sectors
}
