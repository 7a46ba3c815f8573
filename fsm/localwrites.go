package fsm

// A job can keep its writes on its runner. It declares that with LocalWrites when it begins its draft or creates its
// private copy. The cluster then has older content than the job sees, and must not pass that off as the job's.
//
// Such a draft gets the writes just before its save, so SaveDraft requires the job's word that the upload is complete.
//
// Such a private copy, a local copy, never gets them. These rules apply to it:
//
//  1. It gets one reservation in its life, which is exclusive. No other client can open it.
//  2. It has no snapshots, and therefore no clones, shares or backups.
//  3. No command makes it an ordinary volume, flattens it or moves it.
//  4. It has no content to preserve. So it expires even if its owner is disabled or the metadata was restored, and it
//     keeps its parent and its pool in use only for as long as its job runs.

// checkNotLocal returns an error if v is a local copy. action completes "it cannot".
func (v Volume) checkNotLocal(action string) error {
	if !v.Expiry.LocalWrites {
		return nil
	}
	return refuse(BadStatus, "%s is the private copy of a job that keeps its writes on its runner, so it cannot %s: "+
		"it ends with that job. To keep a job's writes, use localsnap run --save", v.Path, action)
}

// checkJobsDisk returns an error if v is a local copy, and the new reservation r is not that of its job.
func (v Volume) checkJobsDisk(r Reservation) error {
	if r.Exclusive && !v.Expiry.Taken {
		return nil
	}
	return v.checkNotLocal("be attached outside that job")
}

// takeLocalCopy records that a local copy has got its reservation r. It ignores the reservations of other volumes.
func (s *State) takeLocalCopy(r Reservation) {
	if !r.LocalWrites {
		return
	}

	v := s.volume(r.Volume)
	v.Expiry.Taken = true
	put(s, v)
}

// localCopy checks the invariants of a local copy.
func (c *checker) localCopy(v Volume) {
	if !v.Expiry.Private || v.Trash != nil {
		c.fail("volume %d lacks its job's writes, but can outlast that job", v.ID)
	}
	if len(c.snapshotsOf(v)) > 0 {
		c.fail("volume %d lacks its job's writes, but has snapshots", v.ID)
	}
}
