package margin

import (
	"maps"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

const (
	// A volume gets 1/portionShare of the margin per period, and a new attachment of it 1/rescueShare.
	portionShare = 16
	rescueShare  = 8
	period       = time.Hour

	// waitGap is how long after a refusal the volume's writes count as waiting. Gateways retry every second.
	waitGap = 10 * time.Second

	// advance is the number of bytes that a grant adds to those requested, so that small writes need few grants.
	advance = 128 << 10
)

// A Ledger holds the portions of the volumes on one drive. The zero value is ready for concurrent use. It is not
// saved: after a restart each volume has a new portion, but the free space still bounds their sum.
type Ledger struct {
	mu       sync.Mutex
	newest   uint64 // see Enter
	accounts map[chunk.VolumeID]*account
	pruned   time.Time
}

// An account is what one volume may still add.
type account struct {
	portion  uint64
	refilled time.Time // the portion grows from this time on
	used     time.Time // of the last request

	attachment uint64    // of the last request
	eligible   bool      // the attachment is new, and has not begun a rescue
	rescue     uint64    // bytes left of the last rescue
	rescued    time.Time // when that began
}

// Enter records that the drive has entered its margin. newest is the largest attachment ID that it has seen.
func (l *Ledger) Enter(newest uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.newest = newest
}

// Grant decides a primary's request. drive is a fresh measurement.
func (l *Ledger) Grant(now time.Time, drive wire.Alive, req wire.Grow) wire.Grant {
	free, size := freeBytes(drive.Room), drive.Margin-min(drive.Margin, MinFree)
	half := MinFree + size/2
	if free >= max(drive.Margin, MinFree) {
		return wire.Grant{Bytes: req.Bytes, Floor: half}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	portionsLeft := req.Bytes <= credit(free, half)
	a := l.accounts[req.Volume]
	if a == nil {
		// An attachment that is stopped by its own portion keeps the rescue for its successor.
		a = &account{portion: size / portionShare, refilled: now, attachment: req.Attachment, eligible: req.Attachment > l.newest && !portionsLeft}
		l.add(now, req.Volume, a)
	}
	a.update(now, req.Attachment, size/portionShare)
	if portionsLeft && req.Bytes <= a.portion {
		return wire.Grant{Bytes: withdraw(&a.portion, req.Bytes), Floor: half}
	}
	if req.Attachment == 0 { // a flatten must neither take the rescue nor delay the writer's next portion
		return wire.Grant{}
	}
	if a.eligible && now.Sub(a.rescued) >= period {
		a.rescue, a.rescued = size/rescueShare, now
	}
	a.eligible = false
	if req.Bytes <= min(a.rescue, credit(free, MinFree)) {
		return wire.Grant{Bytes: withdraw(&a.rescue, req.Bytes), Floor: MinFree}
	}
	a.refilled = now.Add(waitGap)
	return wire.Grant{}
}

// add stores an account, and now and then drops those that have been unused for a period. mu must be held.
func (l *Ledger) add(now time.Time, id chunk.VolumeID, a *account) {
	if now.Sub(l.pruned) >= period {
		maps.DeleteFunc(l.accounts, func(_ chunk.VolumeID, a *account) bool { return now.Sub(a.used) > period+waitGap })
		l.pruned = now
	}
	if l.accounts == nil {
		l.accounts = make(map[chunk.VolumeID]*account)
	}
	l.accounts[id] = a
}

// update refills the portion up to limit, and notices a new attachment.
func (a *account) update(now time.Time, attachment, limit uint64) {
	// Whole seconds keep frequent requests from rounding the refill down to nothing.
	if elapsed := now.Sub(a.refilled).Truncate(time.Second); elapsed > 0 {
		refill := float64(limit) * elapsed.Seconds() / period.Seconds()
		a.portion = min(limit, a.portion+uint64(refill))
		a.refilled = a.refilled.Add(elapsed)
	}
	if attachment > a.attachment {
		a.attachment, a.eligible = attachment, true
	}
	a.used = now
}

// withdraw takes n bytes from a balance that has them, and an advance if it has that too.
func withdraw(balance *uint64, n uint64) uint64 {
	n = min(*balance, n+advance)
	*balance -= n
	return n
}
