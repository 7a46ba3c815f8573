package fsm

// Volumes are thin-provisioned, so their total size may exceed the capacity of the disks. The total
// is maintained incrementally, because there may be very many volumes. It excludes volumes in the
// recycle bin, which cannot be written. Formats before 3 do not record it.

// Provisioned returns the total size of all volumes in bytes, or 0 before format 3.
func (s *State) Provisioned() uint64 { return s.meta(metaPromised) }

// ProvisionedIn returns the total size of a pool's volumes in bytes. The default pool predates the
// totals by pool, and has the remainder.
func (s *State) ProvisionedIn(name string) uint64 {
	if name != DefaultPool {
		return s.meta(metaPromisedIn(name))
	}
	rest := s.Provisioned()
	for _, p := range s.AllPools()[1:] {
		rest -= s.meta(metaPromisedIn(p.Name))
	}
	return rest
}

func metaPromisedIn(pool string) string { return metaPromised + "/" + pool }

// provisioned returns the bytes that a record contributes to the total.
func provisioned(r record) uint64 {
	if v, ok := r.(Volume); ok && v.Trash == nil && !v.Purging && !v.IsTarget() {
		return v.Size
	}
	return 0
}

// updateProvisioned updates the total and the owner's account when the record now replaces old.
func (s *State) updateProvisioned(old, now record) {
	before, after := provisioned(old), provisioned(now)
	if before == after || s.Format() < 3 {
		return
	}
	s.setMeta(metaPromised, s.Provisioned()-before+after)
	if s.Format() >= 5 {
		v, ok := now.(Volume)
		if !ok {
			v = old.(Volume)
		}
		a := s.account(v.User)
		a.Size += after - before
		s.putAccount(a)
		if s.Format() >= 6 && v.Pool != DefaultPool {
			s.setMeta(metaPromisedIn(v.Pool), s.ProvisionedIn(v.Pool)-before+after)
		}
	}
}

// sumProvisioned recomputes the total from the volumes.
func (s *State) sumProvisioned() (sum uint64) {
	for _, v := range all[Volume](s) {
		sum += provisioned(v)
	}
	return sum
}
