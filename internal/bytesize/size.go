package bytesize

import (
	"fmt"
	"strconv"
)

var units = []string{"B", "KiB", "MiB", "GiB", "TiB", "PiB"}

// Text formats a size without rounding, in the largest unit in which it is at least 1 and needs at
// most two decimal places: 1.5 GiB, but 2111 GiB.
// Use it for sizes that a user has chosen.
func Text(bytes uint64) string {
	for i := len(units) - 1; i > 0; i-- {
		unit := uint64(1) << (10 * i)
		if bytes >= unit && bytes%(unit/4) == 0 { // of the binary fractions, only quarters have two decimal places
			return fmt.Sprint(bytes/unit, []string{"", ".25", ".5", ".75"}[bytes%unit/(unit/4)], " ", units[i])
		}
	}
	return strconv.FormatUint(bytes, 10) + " B"
}

// About formats a size with one decimal place, or as whole bytes if it is below 1 KiB.
// Use it for measured values and for sums.
func About(bytes uint64) string {
	if bytes < 1024 {
		return Text(bytes)
	}
	value, i := float64(bytes), 0
	for value >= 1023.95 && i < len(units)-1 { // would be rounded to 1024.0
		value, i = value/1024, i+1
	}
	return fmt.Sprintf("%.1f %s", value, units[i])
}
