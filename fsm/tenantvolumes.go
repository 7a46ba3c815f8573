package fsm

import "bytes"

// TenantVolumes returns one page of the tenants' volumes outside /RecycleBin, and their total number. If label is not
// empty, it selects the volumes with that label. The list is sorted by owner, and shows each source as the owner sees it.
//
// Outside the page, it reads one index entry and one count of each tenant, and nothing of other users.
func (s *State) TenantVolumes(tenants TenantPrefix, label string, p Page) (volumes []Relative, total int, err error) {
	if _, err := ParseTenants(tenants.Pattern()); err != nil {
		return nil, 0, err
	}
	if err := checkLabel(label); err != nil {
		return nil, 0, err
	}
	if !s.hasIndex(byLabel) {
		return nil, 0, errNotUpgraded
	}

	for owner := range s.owners(string(tenants)) {
		rest := Page{Offset: max(0, p.Offset-total), Limit: p.Limit - len(volumes)}
		files, count := s.volumesOfOwner(owner, label, rest)
		for _, f := range files {
			volumes = append(volumes, s.relative(owner, *f.Volume))
		}
		total += count
	}
	return volumes, total, nil
}

// volumesOfOwner is TenantVolumes for one user.
func (s *State) volumesOfOwner(owner, label string, p Page) (files []File, total int) {
	if label != "" {
		return page(s, byLabel, labelGroup(owner, label), p, s.file, nil)
	}

	total = s.liveVolumesOf(owner)
	if p.Limit == 0 || p.Offset >= total {
		return nil, total
	}

	wanted, passed := min(p.Limit, total-p.Offset), 0
	s.scan(byPossession, text(owner), "", func(dirAndName, ref []byte) bool {
		switch {
		case !isLiveVolume(dirAndName, ref):
		case passed < p.Offset:
			passed++
		default:
			files = append(files, s.file(ref))
		}
		return len(files) < wanted
	})
	return files, total
}

// isLiveVolume reports whether one of an owner's entries in byPossession is a volume outside /RecycleBin.
func isLiveVolume(dirAndName, ref []byte) bool {
	return ref[0] == isVolume && !bytes.HasPrefix(dirAndName, []byte(text(RecycleBin)))
}
