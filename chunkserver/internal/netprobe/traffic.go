package netprobe

import (
	"os"
	"slices"
	"strconv"
	"strings"
	"time"
)

// trafficMemory is how long a peak of traffic counts. It exceeds calmPeriod, so a link that was busy is
// measured again before the reason for its low throughput is forgotten.
const trafficMemory = 25 * time.Second

// counters holds the bytes received and sent, by interface.
type counters map[string][2]uint64

// traffic tracks the throughput of the machine's busiest interface. It considers all interfaces, because
// the traffic of guests passes the port of a bridge, but not the bridge that has the machine's address.
type traffic struct {
	read  time.Time
	last  counters
	rates []timedRate
}

type timedRate struct {
	at   time.Time
	rate uint64 // bytes per second
}

func (t *traffic) record(now time.Time, current counters) {
	if now.Sub(t.read) < period/2 { // some drivers update their counters only once a second
		return
	}
	var most uint64
	for name, before := range t.last {
		for i, after := range current[name] {
			most = max(most, after-min(after, before[i]))
		}
	}
	t.rates = slices.DeleteFunc(t.rates, func(r timedRate) bool { return now.Sub(r.at) > trafficMemory })
	t.rates = append(t.rates, timedRate{now, uint64(float64(most) / now.Sub(t.read).Seconds())})
	t.read, t.last = now, current
}

func (t *traffic) peak() (rate uint64) {
	for _, r := range t.rates {
		rate = max(rate, r.rate)
	}
	return rate
}

// readCounters returns no counters if /proc is hidden. Only their queues then reveal busy links.
func readCounters() counters {
	text, _ := os.ReadFile("/proc/self/net/dev")
	return parseCounters(string(text))
}

func parseCounters(text string) counters {
	const sentColumn = 8
	all := make(counters)
	for line := range strings.Lines(text) {
		name, rest, _ := strings.Cut(strings.TrimSpace(line), ":")
		if columns := strings.Fields(rest); len(columns) > sentColumn && name != "lo" {
			received, _ := strconv.ParseUint(columns[0], 10, 64)
			sent, _ := strconv.ParseUint(columns[sentColumn], 10, 64)
			all[name] = [2]uint64{received, sent}
		}
	}
	return all
}
