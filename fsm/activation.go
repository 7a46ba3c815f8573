package fsm

import (
	"cmp"
	"slices"

	"github.com/google/uuid"
)

// ActivateStandby puts a complete standby volume into service. If the source remained only for its clones,
// and the volume has clones too, the command defers its deletion instead.
//
// The activation of a member begins its pending protection, after which the owner can no longer activate the other
// members of the group. So from format 13 on, an owner activates all standby members of such a group, or none.
type ActivateStandby struct {
	User     string
	Time     uint64
	Path     string
	Failover bool

	ByAdmin bool `json:",omitempty" since:"12,drop"` // see [ByAdmin]
}

func (c ActivateStandby) apply(s *State) (any, error) {
	v, err := s.liveVolume(c.User, c.Path)
	switch {
	case err != nil:
		return nil, err
	case v.Restored.State == "":
		return nil, refuse(BadStatus, "%s is not a standby volume", v.Path)
	case v.Restored.State != Standby:
		return nil, nil
	}
	if err := cmp.Or(s.checkActivation(v), s.checkMayChangeGroup(v, c.ByAdmin, changeStandby)); err != nil {
		return nil, err
	}

	others := c.companions(s, v)
	for _, other := range others {
		if err := s.checkActivation(other); err != nil {
			return nil, refuse(BadStatus, "%s can be activated only together with its protected group %s: %v", v.Path, v.Group, err)
		}
	}

	c.activate(s, v)
	for _, other := range others {
		c.activate(s, s.volume(other.ID))
	}
	return nil, nil
}

// checkActivation returns an error if the standby volume v is incomplete, or has a client or a setting that it may not keep.
func (s *State) checkActivation(v Volume) error {
	switch {
	case v.Mark == Restoring:
		return v.unfinished()
	case v.Restored.ReadOnly:
		return cmp.Or(s.checkUnreserved(v, true), s.checkVacant(v, true), s.checkPendingImages(v))
	}
	return s.checkPendingImages(v)
}

// companions returns the other standby volumes that the command must activate together with v.
func (c ActivateStandby) companions(s *State, v Volume) []Volume {
	if c.ByAdmin || s.Format() < 13 {
		return nil
	}

	waiting := slices.DeleteFunc(s.Members(v), func(m Volume) bool { return m.Restored.State != Standby })
	beginsProtection := slices.ContainsFunc(waiting, func(m Volume) bool { return m.Protection == ProtectionPending })
	if !beginsProtection {
		return nil
	}
	return slices.DeleteFunc(waiting, func(m Volume) bool { return m.ID == v.ID })
}

// activate puts one standby volume into service.
func (c ActivateStandby) activate(s *State, v Volume) {
	v.ReadOnly = v.ReadOnly || v.Restored.ReadOnly
	v.beginProtection()
	v.Restored.State, v.Restored.SourceDeleted = Active, false
	if c.Failover {
		v.Restored.State = FailedOver
	}
	if c.Failover && c.User == Root { // no other user may stop the updates of all volumes
		s.pauseFollowers(v.Path, c.Time)
	}
	if v.Schedule != nil {
		v.Schedule = new(v.Schedule.dueAt(c.Time, s.Clock()))
	}
	if v.Restored.Deleting {
		// Without clones it would be purged, although a user has just asked for its restore.
		v.Deleting = s.countDependents(v) > 0 && s.checkIdle(v) == nil
		v.Restored.Deleting = false
	}
	if v.Deleting {
		s.endShares(v)
	}
	staged := v.Restored.Staged
	v.Restored.Staged = uuid.Nil
	put(s, v)
	s.dropUpdate(staged)
	if n, ok := s.lastUpdate(v.Restored); ok {
		s.expireUpdate(n, updateRetention)
	}
	s.beginImages(s.volume(v.ID), c.Time)
}
