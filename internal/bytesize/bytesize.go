// Package bytesize parses and formats human-readable sizes and rates. All units are powers of 1024.
package bytesize

import (
	"fmt"
	"math/big"
	"regexp"
	"strings"
)

// GiB is a size in gibibytes, the API's unit. Its text form is like 10G, 2.2G or 512M, or a byte
// count, and is rounded up.
type GiB uint64

// UnmarshalText implements encoding.TextUnmarshaler.
func (g *GiB) UnmarshalText(text []byte) error {
	var b Bytes
	if err := b.UnmarshalText(text); err != nil {
		return err
	}
	*g = GiB(b.Volume(false) >> 30)
	return nil
}

// Rounding returns a note for the user if the size in text is rounded up as a GiB, and ""
// otherwise.
func Rounding(text string) string { return VolumeRounding(text, false) }

// VolumeRounding is like Rounding, for a size that [Bytes.Volume] rounds.
func VolumeRounding(text string, exact bool) string {
	bytes, ok := parse(text)
	rounded := Bytes(bytes).Volume(exact)
	if !ok || rounded == Bytes(bytes) {
		return ""
	}
	text = strings.TrimSpace(text)
	if strings.Trim(text, "0123456789") == "" {
		text += " bytes"
	}
	return fmt.Sprintf("%s is rounded up to %v", text, rounded)
}

// Bandwidth is a rate in bytes per second. Its text form is a size with an optional "/s", like 500K
// or 100MB/s.
type Bandwidth uint64

// bitRate matches the usual spellings of bits per second, which must not be read as bytes.
var bitRate = regexp.MustCompile(`([KMGT]i?b/s|(?i:bits?(/s)?)|bps)$`)

// UnmarshalText implements encoding.TextUnmarshaler.
func (b *Bandwidth) UnmarshalText(text []byte) error {
	rate := strings.TrimSpace(string(text))
	if bitRate.MatchString(rate) {
		return fmt.Errorf("invalid rate %q: it must be in bytes per second, such as 100MB/s, not in bits", text)
	}
	bytes, ok := parse(strings.TrimSuffix(strings.ToLower(rate), "/s"))
	if !ok {
		return fmt.Errorf("invalid rate %q; rates are written like 500K or 100MB/s, in powers of 1024", text)
	}
	*b = Bandwidth(bytes)
	return nil
}

func (b Bandwidth) String() string { return Text(uint64(b)) + "/s" }

// written matches a size and captures its number, its whole unit, and the unit's prefix.
var written = regexp.MustCompile(`^\s*([0-9]{1,20}\.?[0-9]{0,20}|\.[0-9]{1,20})\s*((?:([kmgtp])i?)?b?)\s*$`)

const (
	// minBare is the smallest size without a unit: one sector. A smaller number, such as 10, almost
	// certainly lacks its unit by mistake.
	minBare = 512
	maxSize = 1 << 60
)

// parse returns a positive size in bytes, rounded up.
func parse(text string) (bytes uint64, ok bool) {
	parts := written.FindStringSubmatch(strings.ToLower(text))
	if parts == nil {
		return 0, false
	}
	number, unit, prefix := parts[1], parts[2], parts[3]
	n, _ := new(big.Rat).SetString(number)
	if prefix != "" {
		n.Mul(n, big.NewRat(1024<<(10*strings.Index("kmgtp", prefix)), 1))
	} else if !n.IsInt() {
		return 0, false
	}
	if n.Sign() == 0 || n.Cmp(big.NewRat(maxSize, 1)) > 0 {
		return 0, false
	}
	bytes = new(big.Int).Quo(n.Num(), n.Denom()).Uint64()
	if !n.IsInt() {
		bytes++
	}
	return bytes, unit != "" || bytes >= minBare
}

func (g GiB) String() string { return Text(uint64(g) << 30) }
