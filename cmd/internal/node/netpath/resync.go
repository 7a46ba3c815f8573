package netpath

import (
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/localsnap/localsnap/cluster/address"
)

const (
	// resyncShare is the part of the main interface's speed that resyncs may use while it replaces the storage
	// network. With the packets' headers, that stays below half.
	resyncShare = 0.45
	// defaultSpeed, in Mbit/s, applies to an interface that reports none, such as a virtual machine's.
	defaultSpeed = 1000
	// speedLife is how long a speed is used before it is read again.
	speedLife = 10 * time.Second
)

// resyncPace schedules the resyncs of all drives of the machine on the main network.
type resyncPace struct {
	rate           float64 // bytes per second in each direction
	read           time.Time
	sent, received time.Time // when the scheduled transfers end
}

// ResyncPause records the bytes of a resync with the chunkserver at an address, and returns how long the resync
// must pause. That is 0 unless its data has fallen back to the main network.
func (t *Table) ResyncPause(chunkserver string, sent, received int) time.Duration {
	var at address.HostPort
	if at.UnmarshalText([]byte(chunkserver)) != nil {
		return 0
	}
	main, now := t.mainIP(), time.Now()
	t.mu.Lock()
	defer t.mu.Unlock()
	if p := t.peerAt(at); p == nil || p.at == t.cfg.Address || !p.onFallback() {
		return 0
	}
	r := &t.resyncs
	if now.Sub(r.read) > speedLife {
		r.rate, r.read = resyncShare*float64(speedAt(main))*1e6/8, now
	}
	return max(r.schedule(&r.sent, now, sent), r.schedule(&r.received, now, received))
}

// schedule appends n bytes to the transfers of one direction, and returns the time until they end.
func (r *resyncPace) schedule(end *time.Time, now time.Time, n int) time.Duration {
	if n == 0 {
		return 0
	}
	pause := max(0, end.Sub(now)) + time.Duration(float64(n)/r.rate*float64(time.Second))
	*end = now.Add(pause)
	return pause
}

// speedAt returns the speed of the interface with an address, in Mbit/s.
func speedAt(ip netip.Addr) int {
	interfaces, _ := net.Interfaces() // the default applies
	for _, i := range interfaces {
		addresses, _ := i.Addrs() // the interface may be gone
		for _, a := range addresses {
			if prefix, ok := a.(*net.IPNet); !ok || !prefix.IP.Equal(ip.AsSlice()) {
				continue
			}
			if speed := speedOf(filepath.Join("/sys/class/net", i.Name)); speed > 0 {
				return speed
			}
		}
	}
	return defaultSpeed
}

// speedOf returns the speed of the interface with a directory in sysfs, or 0 if that is unknown. A bridge, bond or
// VLAN counts as its slowest card: a bridge itself reports the made-up speed of its guests' ports.
func speedOf(dir string) (speed int) {
	lowers, _ := filepath.Glob(filepath.Join(dir, "lower_*")) // the pattern is valid
	if len(lowers) == 0 {
		text, _ := os.ReadFile(filepath.Join(dir, "speed")) // fails while the link is down
		speed, _ = strconv.Atoi(strings.TrimSpace(string(text)))
		return max(0, speed)
	}
	for _, lower := range lowers {
		below, _ := filepath.Glob(filepath.Join(lower, "lower_*"))
		if _, err := os.Stat(filepath.Join(lower, "device")); err != nil && len(below) == 0 { // a guest's port
			continue
		}
		if s := speedOf(lower); s > 0 && (speed == 0 || s < speed) {
			speed = s
		}
	}
	return speed
}
