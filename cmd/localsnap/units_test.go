package main

import (
	"reflect"
	"testing"
	"time"

	"github.com/alecthomas/kong"
)

func TestParseDuration(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]time.Duration{
		"0": 0, "200ms": 200 * time.Millisecond, "5m": 5 * time.Minute, "15min": 15 * time.Minute, "1h30m": 90 * time.Minute, "7d": 168 * time.Hour,
		"1.5d": 36 * time.Hour, "2w1d": 360 * time.Hour, "1h 30min": 90 * time.Minute, "7 days": 168 * time.Hour, "1y": 8760 * time.Hour,
		"12H": 12 * time.Hour, "12 hrs": 12 * time.Hour, "1W1D": 192 * time.Hour,
	} {
		if got, err := parseDuration(text); got != want || err != nil {
			t.Errorf("%q: %v, %v; want %v", text, got, err, want)
		}
	}
	for _, text := range []string{"", "7", "d", "1mo", "1M", "1h30", "-1d", "1,5d", "1..5d", "293y", "99999999999999999999999d"} {
		if got, err := parseDuration(text); err == nil {
			t.Errorf("%q is accepted as %v", text, got)
		}
	}
}

// Every flag that takes a duration must accept the same spellings.
func TestDurationFlags(t *testing.T) {
	t.Parallel()
	parser, err := newParser(new(commands))
	if err != nil {
		t.Fatal(err)
	}
	units := map[reflect.Type]time.Duration{
		reflect.TypeFor[time.Duration](): 1, reflect.TypeFor[interval](): time.Second, reflect.TypeFor[seconds](): time.Second, reflect.TypeFor[days](): day,
	}
	checked := 0
	err = kong.Visit(parser.Model, func(node kong.Visitable, next kong.Next) error {
		if flag, ok := node.(*kong.Flag); ok && units[flag.Target.Type()] != 0 {
			checked++
			for _, text := range []string{"7d", "1w", "167h60m", "10080min"} {
				if err := flag.Parse(kong.Scan(text), flag.Target); err != nil {
					t.Errorf("--%s %s: %v", flag.Name, text, err)
				} else if got := time.Duration(flag.Target.Convert(reflect.TypeFor[int64]()).Int()) * units[flag.Target.Type()]; got != 7*day {
					t.Errorf("--%s %s is %v", flag.Name, text, got)
				}
			}
		}
		return next(nil)
	})
	if err != nil || checked < 15 {
		t.Errorf("checked %d flags: %v", checked, err)
	}
}

func TestIntervalText(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{"1h30m": "90m", "7d": "1w", "90s": "90s", "0": "error", "1500ms": "error", "-1h": "error"} {
		var every interval
		got := "error"
		if every.UnmarshalText([]byte(text)) == nil {
			got = every.String()
		}
		if got != want {
			t.Errorf("%s: %s, want %s", text, got, want)
		}
	}
}
