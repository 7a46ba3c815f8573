package admission

import (
	"cmp"
	"fmt"

	"github.com/dustin/go-humanize/english"
	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/apierror"
	"github.com/localsnap/localsnap/api/internal/measure"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/cluster/copyspace"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/bytesize"
	"github.com/localsnap/localsnap/internal/phrase"
)

// destination is the part of a pool that a copy writes to.
type destination struct {
	pool     fsm.Pool
	copysets int
	drives   []copyspace.Drive // those that have reported their space
}

// destinationOf returns the destination of a copy to a pool. r is zero for a volume that does not exist yet.
func destinationOf(m Leader, s *fsm.State, pool string, r chunk.CopysetRange) (to destination, err error) {
	presences, err := m.Presences()
	if err != nil {
		return to, err
	}
	if to.pool, err = s.Pool(pool); err != nil {
		return to, err
	}
	copysets := cmp.Or(r, to.pool.Newest()).Of(s.AllCopysets())
	to.copysets, to.drives = len(copysets), measure.NewCluster(s, presences).Drives(copysets)
	return to, nil
}

// sharesDrives returns a function that reports whether a volume is on the destination's class of drives, and
// if so with how many replicas.
func (to destination) sharesDrives(s *fsm.State) func(fsm.Volume) (replicas int, shares bool) {
	pools := make(map[string]int)
	for _, p := range s.AllPools() {
		if p.Class == to.pool.Class {
			pools[p.Name] = p.Replicas
		}
	}
	return func(v fsm.Volume) (int, bool) {
		replicas, shares := pools[v.Pool]
		return replicas, shares
	}
}

// limit returns the limit of a copy. It may examine all attachments, so callers first try without it.
func (to destination) limit(s *fsm.State, fill bool) copyspace.Limit {
	if fill {
		return copyspace.Margin
	}
	shared := to.sharesDrives(s)
	for a := range s.AttachmentsFrom(0) {
		if a.ReadOnly || a.Snapshot != uuid.Nil {
			continue
		}
		v, _ := s.VolumeByID(a.Volume)
		if _, shares := shared(v); shares && !v.IsCopy() {
			return copyspace.Tenants
		}
	}
	return copyspace.Margin
}

// A copyNeed is the space that a copy asks for.
type copyNeed struct {
	name   string         // for messages
	volume chunk.VolumeID // that it writes; 0 if there is none yet
	bytes  uint64         // that it has yet to write
	fill   bool

	user string // the caller; a refusal names only the copies that this user may see
	now  uint64 // microseconds since the epoch
}

// shortage is the refusal of a copy that does not fit.
type shortage struct {
	error
	doubtful bool // it rests on figures that may be a few seconds behind
}

func (s shortage) Unwrap() error { return s.error }

// check returns a shortage if a copy does not fit.
func (to destination) check(m Leader, s *fsm.State, need copyNeed) error {
	if need.bytes == 0 {
		return nil
	}
	claims := planClaims(m, s)
	if to.fitsEasily(s, claims, need.bytes) {
		return nil
	}
	rivals, claimed := to.rivals(s, append(claims, to.moveClaims(m, s, need.now)...), need.volume)
	others := len(rivals)
	free := func(limit copyspace.Limit) uint64 {
		capacity := copyspace.Capacity(to.drives, to.copysets, limit)
		return capacity - min(capacity, claimed)
	}
	if need.bytes <= free(copyspace.Tenants) {
		return nil
	}
	limit := to.limit(s, need.fill)
	if need.bytes <= free(limit) {
		return nil
	}
	text := fmt.Sprintf("%s needs %s in pool %s, which has %s free", need.name, bytesize.About(need.bytes), to.pool.Name, bytesize.About(free(limit)))
	if others > 0 {
		text += fmt.Sprintf(" beside the %s that %s yet to write", bytesize.About(claimed), english.Plural(others, "unfinished copy has", "unfinished copies have"))
		text += " (" + describeClaims(rivals, need.user) + ")"
	}
	if limit == copyspace.Tenants {
		text += ", " + tenantsReason
	}
	text += ": add or start drives, or delete snapshots"
	if others > 0 {
		text += ", or retry a minute after another copy has stopped"
	}
	if need.bytes <= free(copyspace.Margin) {
		text += phrase.Fill
	}
	purging := len(s.Purges(0, 1)) > 0
	return shortage{apierror.New(client.InvalidStatus, "%s", text), others > 0 || need.volume != 0 || purging}
}

// fitsEasily reports whether some bytes fit beside the claims of plans and an upper estimate of the moves. Its cost
// does not depend on the number of moves.
func (to destination) fitsEasily(s *fsm.State, plans []claim, bytes uint64) bool {
	_, planned := to.rivals(s, plans, 0)
	moving, known := to.estimateMoves(s)
	return known && bytes+planned+moving <= copyspace.Capacity(to.drives, to.copysets, copyspace.Tenants)
}

var tenantsReason = fmt.Sprintf("because a copy may fill a drive only to %d%% while other volumes on it are open for writing", copyspace.Percent)

// reservedDestination returns the volume of a reservation, and its destination.
func reservedDestination(m Leader, s *fsm.State, user string, id uuid.UUID) (fsm.Volume, destination, error) {
	r, err := s.Reservation(user, id)
	if err != nil {
		return fsm.Volume{}, destination{}, err
	}
	v, _ := s.VolumeByID(r.Volume) // the reservation keeps it
	to, err := destinationOf(m, s, v.Pool, s.RangeOf(v))
	return v, to, err
}

// checkReserved checks that the copy which holds a reservation fits. need.bytes includes those of its earlier runs.
// It returns the ID of the copy's volume.
func checkReserved(m Leader, s *fsm.State, reservation uuid.UUID, need copyNeed) (chunk.VolumeID, error) {
	v, to, err := reservedDestination(m, s, need.user, reservation)
	if err != nil {
		return 0, err
	}
	switch {
	case !v.IsCopy(): // it is complete
	case measure.SpaceOf(m, v.ID) == nil: // a new leader cannot tell how much is left
	case len(to.drives) == 0: // the writes will wait for the drives
	default:
		need.volume, need.bytes = v.ID, need.bytes-min(need.bytes, measure.BytesCopied(m, v))
		err = to.check(m, s, need)
	}
	return v.ID, err
}

// checkNew checks that a copy whose volume does not exist yet fits into a pool.
func checkNew(m Leader, s *fsm.State, pool string, need copyNeed) error {
	to, err := destinationOf(m, s, pool, chunk.CopysetRange{})
	if err != nil || len(to.drives) == 0 { // the writes will wait for the drives
		return err
	}
	return to.check(m, s, need)
}
