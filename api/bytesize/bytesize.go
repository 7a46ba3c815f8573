// Package bytesize parses and formats human-readable sizes. All units are powers of 1024.
package bytesize

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
)

// GiB is a size in gibibytes, the API's unit. Its text form is like 10G or 1.5T.
type GiB uint64

// units maps each suffix to its size in MiB.
var units = map[string]uint64{"m": 1, "g": 1 << 10, "t": 1 << 20, "p": 1 << 30}

// written matches a size and captures its number and unit.
var written = regexp.MustCompile(`^(?i)\s*([0-9.]+)\s*([mgtp])i?b?\s*$`)

// UnmarshalText implements encoding.TextUnmarshaler.
func (g *GiB) UnmarshalText(text []byte) error {
	mib, err := parse(text)
	if err != nil {
		return err
	}
	if mib%units["g"] != 0 {
		return refuse(text, ": not a whole number of GiB")
	}
	*g = GiB(mib / units["g"])
	return nil
}

// Bandwidth is a rate in bytes per second. Its text form is like 50M or 1.5G.
type Bandwidth uint64

// UnmarshalText implements encoding.TextUnmarshaler.
func (b *Bandwidth) UnmarshalText(text []byte) error {
	mib, err := parse(text)
	*b = Bandwidth(mib << 20)
	return err
}

func (b Bandwidth) String() string { return Text(uint64(b)) + "/s" }

// parse returns a size in MiB.
func parse(text []byte) (uint64, error) {
	parts := written.FindStringSubmatch(string(text))
	if parts == nil {
		return 0, refuse(text, "")
	}
	n, err := strconv.ParseFloat(parts[1], 64)
	mib := n * float64(units[strings.ToLower(parts[2])])
	if err != nil || !(mib > 0) || mib > 1<<40 {
		return 0, refuse(text, "")
	}
	if mib != float64(uint64(mib)) {
		return 0, refuse(text, ": not a whole number of MiB")
	}
	return uint64(mib), nil
}

func refuse(text []byte, why string) error {
	return fmt.Errorf("invalid size %q%s; sizes are written like 10G, 512GiB or 1.5T, in powers of 1024", text, why)
}

func (g GiB) String() string { return Text(uint64(g) << 30) }

// Text formats a size exactly, in the largest unit in which it is at least 1.
func Text(bytes uint64) string {
	value, unit := scaled(bytes)
	return strconv.FormatFloat(value, 'f', -1, 64) + " " + unit
}

// About is like Text but rounds to one decimal place. Use it for measured values.
func About(bytes uint64) string {
	value, unit := scaled(bytes)
	return fmt.Sprintf("%.1f %s", value, unit)
}

func scaled(bytes uint64) (value float64, unit string) {
	value, unit = float64(bytes), "B"
	for _, larger := range []string{"KiB", "MiB", "GiB", "TiB", "PiB"} {
		if value < 1024 {
			break
		}
		value, unit = value/1024, larger
	}
	return value, unit
}
