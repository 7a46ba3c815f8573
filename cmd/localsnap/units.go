package main

import (
	"encoding"
	"fmt"
	"io"
	"math"
	"math/big"
	"reflect"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/alecthomas/kong"

	"github.com/localsnap/localsnap/internal/bytesize"
)

// unitsHelp describes the values that all commands accept.
const unitsHelp = "Sizes are written like 10G, 2.2G or 512M, or as a byte count, and volume sizes are rounded up to whole GiB, or to 4 KiB with --exact. " +
	"Rates are written like 500K or 100MB/s. All units are powers of 1024. Durations are written like 30s, 15min, 1h30m, 7d or 2w."

// unitMappers returns the options that give every time.Duration flag the grammar of parseDuration,
// and that make every bytesize.GiB argument report to the writer from notes if it was rounded up.
func unitMappers(notes func() io.Writer) []kong.Option {
	duration := textMapper(func(text string, target reflect.Value) error {
		d, err := parseDuration(text)
		target.SetInt(int64(d))
		return err
	})
	size := textMapper(func(text string, target reflect.Value) error {
		if target.Kind() == reflect.Pointer {
			target.Set(reflect.New(target.Type().Elem()))
			target = target.Elem()
		}
		if err := target.Addr().Interface().(encoding.TextUnmarshaler).UnmarshalText([]byte(text)); err != nil {
			return err
		}
		if note := bytesize.Rounding(text); note != "" {
			fmt.Fprintln(notes(), "note:", note)
		}
		return nil
	})
	return []kong.Option{
		kong.TypeMapper(reflect.TypeFor[time.Duration](), duration),
		kong.TypeMapper(reflect.TypeFor[bytesize.GiB](), size),
		kong.TypeMapper(reflect.TypeFor[*bytesize.GiB](), size),
	}
}

func textMapper(decode func(text string, target reflect.Value) error) kong.MapperFunc {
	return func(ctx *kong.DecodeContext, target reflect.Value) error {
		var text string
		if err := ctx.Scan.PopValueInto("value", &text); err != nil {
			return err
		}
		return decode(text, target)
	}
}

const day = 24 * time.Hour

var (
	durationTerm = regexp.MustCompile(`^([0-9]+\.?[0-9]*|\.[0-9]+) ?([a-zA-Z]+) ?`)
	// durationUnits lacks M, which could mean minutes or months.
	durationUnits = map[string]time.Duration{
		"ms": time.Millisecond,
		"s":  time.Second, "sec": time.Second, "second": time.Second, "seconds": time.Second,
		"m": time.Minute, "min": time.Minute, "minute": time.Minute, "minutes": time.Minute,
		"h": time.Hour, "H": time.Hour, "hr": time.Hour, "hrs": time.Hour, "hour": time.Hour, "hours": time.Hour,
		"d": day, "D": day, "day": day, "days": day,
		"w": 7 * day, "W": 7 * day, "week": 7 * day, "weeks": 7 * day,
		"y": 365 * day, "year": 365 * day, "years": 365 * day,
	}
)

// parseDuration parses a sum of terms such as 1h30m or 7d. It accepts everything that
// time.ParseDuration does. A day is 24 hours, and a year 365 days.
func parseDuration(text string) (time.Duration, error) {
	if d, err := time.ParseDuration(text); err == nil {
		return d, nil
	}
	var sum big.Rat
	for rest := strings.TrimSpace(text); ; {
		term := durationTerm.FindStringSubmatch(rest)
		if term == nil || durationUnits[term[2]] == 0 {
			return 0, fmt.Errorf("invalid duration %q: use the units s, min, h, d, w or y, as in 30s, 15min, 1h30m or 7d", text)
		}
		n, _ := new(big.Rat).SetString(term[1])
		sum.Add(&sum, n.Mul(n, big.NewRat(int64(durationUnits[term[2]]), 1)))
		rest = rest[len(term[0]):]
		if rest == "" {
			break
		}
	}
	nanos := new(big.Int).Quo(sum.Num(), sum.Denom())
	if !nanos.IsInt64() {
		return 0, fmt.Errorf("duration %q is too long: the limit is 292 years", text)
	}
	return time.Duration(nanos.Int64()), nil
}

// parseCount parses a duration that must be a multiple of unit, and returns the multiple.
func parseCount(text []byte, unit time.Duration, unitName string) (uint64, error) {
	d, err := parseDuration(string(text))
	if err == nil && (d < 0 || d%unit != 0) {
		err = fmt.Errorf("invalid duration %q: it must be a whole number of %s", text, unitName)
	}
	return uint64(d / unit), err
}

// seconds is a duration whose unit is optional and defaults to seconds.
type seconds uint64

func (s *seconds) UnmarshalText(text []byte) error {
	n, err := strconv.ParseUint(string(text), 10, 64)
	if err != nil {
		n, err = parseCount(text, time.Second, "seconds")
	}
	*s = seconds(n)
	return err
}

func (d *days) UnmarshalText(text []byte) error {
	n, err := strconv.ParseUint(string(text), 10, 64)
	if err != nil {
		n, err = parseCount(text, day, "days")
	}
	if err == nil && n > math.MaxUint16 {
		err = fmt.Errorf("%s is too long: the limit is %d days", text, math.MaxUint16)
	}
	*d = days(n)
	return err
}
