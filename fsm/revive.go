package fsm

import (
	"github.com/google/uuid"
	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Revive lets a cluster go on from a state that may not be its last: a backup, or what a
// server knew that has survived the others. Meanwhile gateways and chunkservers have gone on
// under later states, which are lost. What they know must neither be contradicted nor taken
// for something else:
//
//   - Numbers that were handed out since are not handed out again. They go on from Time, which
//     is larger than any that is known (see State.Renewal).
//   - A head sees everything that was written since; new writes lie above it.
//   - Nobody knows who has which copies. So copysets have no members until the leader has
//     asked the chunkservers: all that the state knows, and those that have come since. So no
//     chunkserver is told to drop a copy.
//   - Unknown writers may be at work. So each volume without a writer gets an attachment of
//     nobody. It ends like that of a gateway that is gone, when every copyset refuses what
//     came before. Nor is it known who has written last, so no client that has lost a volume
//     gets it back as it was (see Reattach).
//   - Disks may have taken the place of others that are reserved for here. None of these is
//     used until somebody says that it is the right one (see Reservation).
//   - A volume in the recycle bin may have been restored. It stays there as long as if it had
//     been deleted now.
//
// A clock may have been wrong, then or now. So the leader revives the state, too, with a
// larger Time, if chunkservers turn out to know later numbers. Nothing is handed out before
// that is known.
//
// A repetition changes nothing. A state is revived in the newest format, as the one server
// that the cluster has then knows it.
type Revive struct {
	Time uint64 // where numbers go on

	// Chunkservers is how many there are, all told: the copysets wait for as
	// many, so that the latest copies are among those that are seen.
	Chunkservers int
}

// Beyond returns the Time of a revival whose numbers are larger than all that were handed out
// together with number. random tells the revival from others.
func Beyond(number, random uint64) uint64 { return number + chunk.Generation + random%chunk.Generation }

// Renewal returns the Time of a revival after which no number is handed out again that the
// state knows, nor any that was handed out since. Numbers handed out after another revival,
// which the state doesn't know of, are the exception. Against those the present time helps, in
// microseconds, as nothing is counted faster. Whether that time was right, chunkservers know.
func (s *State) Renewal(now, random uint64) uint64 {
	latest := s.Revived()
	for _, c := range []counter{counterFile, counterTask, counterAttachment} {
		latest = max(latest, s.last(c))
	}
	for _, v := range all[Volume](s) {
		latest = max(latest, uint64(v.Seq))
	}
	for _, set := range all[copyset](s) {
		latest = max(latest, uint64(set.Epoch))
	}
	return max(now, Beyond(latest, random))
}

// Outdone reports whether numbers that are handed out after the last revival may have been
// handed out before, together with an epoch that a chunkserver has promised. The first epoch
// after the revival does not count: it was promised to the leader that found that out.
func (s *State) Outdone(promised chunk.Epoch) bool {
	return uint64(promised) != s.Revived()+1 && uint64(promised)+chunk.Generation > s.Revived()
}

// Recent reports whether a chunkserver that has promised an epoch has taken part in the
// cluster since the last revival.
func (s *State) Recent(promised chunk.Epoch) bool {
	return uint64(promised) >= s.Revived() && uint64(promised) < s.Revived()+chunk.Generation
}

func (c Revive) apply(s *State) (any, error) {
	if c.Time == 0 || c.Chunkservers < 1 {
		return nil, refuse(InvalidArgument, "a revival at %d with %d chunkservers", c.Time, c.Chunkservers)
	}
	pools := all[pool](s)
	if len(pools) == 0 {
		return nil, refuse(BadStatus, "there are no copysets yet, so no data: begin a new cluster instead")
	}
	if c.Time <= s.Revived() {
		return nil, nil
	}
	s.setMeta(metaRevived, c.Time)
	s.forgetTerms()
	for _, counter := range []counter{counterFile, counterTask, counterAttachment} {
		s.setMeta(string(counter), max(s.last(counter), c.Time))
	}
	for _, v := range all[Volume](s) {
		v.Seq, v.Recovered, v.Saved = max(v.Seq+1, chunk.Seq(c.Time)), uuid.Nil, uuid.Nil
		if v.Trash != nil {
			v.Trash.Time = s.Time(c.Time, s.Clock())
		}
		s.change(&v)
		put(s, v)
		if v.Trash == nil && !v.Purging && !v.ReadOnly {
			s.occupy(v.ID)
		}
		s.erode(v.ID)
	}
	for _, r := range all[Reservation](s) {
		r.Doubtful = true
		put(s, r)
	}
	s.await()
	for _, p := range pools {
		p.Awaited, p.Lost = c.Chunkservers, false
		put(s, p)
		for _, set := range s.Copysets(p.Name) {
			epoch := max(set.Epoch+1, chunk.Epoch(c.Time))
			put(s, copyset{Pool: p.Name, Copyset: chunk.Copyset{ID: set.ID, Epoch: epoch}})
		}
	}
	return nil, nil
}

// nobody is the gateway of writers that are not known.
const nobody = "unknown"

// occupy gives a volume a writer if it has none that is known.
func (s *State) occupy(id chunk.VolumeID) {
	a, ok := s.Writer(id)
	switch {
	case ok && a.Gateway != nobody:
		return
	case ok:
		remove(s, a)
	}
	var readers []uint64
	s.scan(byHead, heads(id, reader), "", func(key, _ []byte) bool {
		readers = append(readers, fromNumber(key))
		return true
	})
	for _, a := range readers {
		remove(s, Attachment{ID: a}) // it reads on as long as it likes, but can't stay beside a writer
	}
	put(s, Attachment{ID: s.next(counterAttachment), Volume: id, Gateway: nobody})
}

// await notes that every known chunkserver may have copies for which copysets look.
func (s *State) await() {
	if s.Format() < 3 {
		return
	}
	for _, cs := range s.Chunkservers() {
		cs.Awaited = true
		put(s, cs)
	}
}

// Revived is when the state was last revived, 0 for never. Servers of before that
// are to have no say any more.
func (s *State) Revived() uint64 { return s.meta(metaRevived) }

// Seeking returns the copysets of a pool that have had no members since a revival. Before they
// get some, all chunkservers must be there that may have their copies (see
// Chunkserver.Awaited), and these must be as many as awaited says.
func (s *State) Seeking(name string) (copysets []chunk.CopysetID, awaited int) {
	for _, set := range s.Copysets(name) {
		if len(set.Members) == 0 {
			copysets = append(copysets, set.ID)
		}
	}
	p, _ := load[pool](s, []byte(name))
	return copysets, p.Awaited
}

// Lost reports whether everybody was given up since the last revival who is not there and may
// have the latest copies of a pool. Then what is left is the best that there will be.
func (s *State) Lost(name string) bool {
	p, _ := load[pool](s, []byte(name))
	return p.Lost
}

// Settled reports whether it is certain since the last revival that no number is handed
// out twice: the chunkservers have been asked, and copysets have got members.
func (s *State) Settled() bool {
	p, _ := load[pool](s, []byte(DefaultPool))
	for i := range p.Copysets { // one is enough, and nearly always the first
		if set, _ := s.copyset(DefaultPool, chunk.CopysetID(i)); len(set.Members) > 0 {
			return true
		}
	}
	return p.Copysets == 0
}
