package fsm

import (
	"reflect"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm/retention"
	"github.com/localsnap/localsnap/internal/warning"
)

// Protection keeps a stolen credential of a volume's owner from destroying the volume's scheduled snapshots.
// It has three rules:
//
//  1. No user can delete the volume, roll it back or give it an expiry.
//  2. Only an administrator can rename it, delete its scheduled snapshots, record its backups, or change a
//     setting on which its schedule and its backups depend.
//  3. The owner's other snapshots and the owner's quota cannot stop the schedule, a move, or an administrator's
//     backup (snapshotlimit.go).
//
// The members of a group share one schedule, so the rules for the schedule cover all members. Each command
// that makes a run due needs an administrator, because extra runs would make retention drop older snapshots.
type Protection string

const (
	Unprotected       Protection = ""
	Protected         Protection = "on"
	ProtectionPending Protection = "pending" // a standby volume becomes Protected when it is activated
)

// A permission says who may run a command on a protected volume. The table of commands has one for each command,
// and TestPermissionsOnProtectedVolumes holds the command to it. Each command makes the check itself, because
// the order of its checks is part of the format.
type permission uint8

const (
	// notByOwner: no request of an owner applies the command to a volume. Either the command concerns no volume,
	// or only administrators and the cluster's own roles can send it.
	notByOwner   permission = iota + 1
	ownerMay                // the command cannot harm the schedule, its snapshots or the backups
	adminMay                // the second rule applies: see checkMayChange
	noneMay                 // the first rule applies: see checkUnprotected
	neverApplies            // the command needs a state that a protected volume cannot have, such as that of an image volume
)

// ProtectVolume protects a volume and removes its expiry, or ends its protection. Only administrators may
// request it. Its value is for [WarningOf].
type ProtectVolume struct {
	Path    string
	Protect bool

	Note *RecordEvents `json:",omitempty"` // recorded only if the protection changes
}

// ByAdmin returns c as an administrator's request, by setting its field ByAdmin if it has one. The field User
// cannot show that: an administrator may act as the owner, and Root need not be an administrator.
func ByAdmin(c Command) Command {
	if _, found := reflect.TypeOf(c).FieldByName("ByAdmin"); !found {
		return c
	}
	return withField(c, "ByAdmin", true)
}

func (c ProtectVolume) apply(s *State) (any, error) {
	v, err := s.liveVolume(Root, c.Path)
	if err != nil {
		return nil, err
	}

	before := v.Protection
	switch {
	case !c.Protect:
		v.Protection = Unprotected
	case v.protected():
	case v.Image.On, v.Expiry.LocalWrites:
		return nil, v.checkOrdinary("be protected")
	case v.Deleting:
		return nil, refuse(BadStatus, "the deletion of %s is pending: cancel it first with localsnap volume restore", v.Path)
	case v.Restored.State == Standby:
		v.Protection, v.Expiry = ProtectionPending, s.noExpiry(v)
	case v.Mark != "": // the mark stops the schedule, and the owner could no longer clear it
		return nil, v.unfinished()
	default:
		v.Protection, v.Expiry = Protected, s.noExpiry(v)
	}

	if v.Protection == before {
		return s.protectionGaps(v), nil
	}
	put(s, v)
	return s.protectionGaps(v), s.noteSuccess(c.Note, nil)
}

// protectionGaps is a warning about the data that a volume's protection does not cover. It may be empty.
type protectionGaps string

func (s *State) protectionGaps(v Volume) protectionGaps {
	var gaps []string
	switch {
	case v.Protection == Unprotected:
		return ""
	case v.Protection == ProtectionPending:
		return protectionGaps(warning.ProtectionPending.With(v.Path))
	case v.Schedule == nil:
		gaps = append(gaps, warning.ProtectedWithoutSchedule.With(v.Path))
	case !v.Schedule.keepsYesterday():
		gaps = append(gaps, warning.ProtectedBriefly.With(v.Path))
	}

	var others []string
	for _, m := range s.Members(v) {
		if m.Protection == Unprotected {
			others = append(others, m.Path)
		}
	}
	if len(others) > 0 {
		gaps = append(gaps, warning.UnprotectedMembers.With(v.Path, abridge(others)))
	}
	return protectionGaps(warning.Join(gaps...))
}

// keepsYesterday reports whether a volume that is written all the time always has a snapshot of an earlier day.
func (d Schedule) keepsYesterday() bool {
	const day = 24 * time.Hour
	return slices.ContainsFunc(d.policy(), func(rule retention.Rule) bool {
		period := day // or longer
		switch rule.Period {
		case 0, retention.Minute:
			period = time.Minute
		case retention.Hour:
			period = time.Hour
		}
		spacing := min(max(period, duration(d.Every)), day)
		return time.Duration(rule.Count-1)*spacing >= day
	})
}

func (v Volume) protected() bool { return v.Protection == Protected }

// beginProtection puts a pending protection into force, unless a user has deleted the standby volume.
func (v *Volume) beginProtection() {
	switch {
	case v.Protection == Unprotected:
	case v.Deleting:
		v.Protection = Unprotected
	default:
		v.Protection, v.Restored.Deleting = Protected, false
	}
}

// checkUnprotected enforces the first rule. participle completes "it cannot be".
func (v Volume) checkUnprotected(participle string) error {
	if !v.protected() {
		return nil
	}
	return refuse(BadStatus, "%s is protected, so it cannot be %s: an administrator can end that with localsnap volume unprotect", v.Path, participle)
}

// checkMayChange enforces the second rule. change completes "only an administrator can".
func (v Volume) checkMayChange(byAdmin bool, change string) error {
	if byAdmin || !v.protected() {
		return nil
	}
	return refuse(BadStatus, "%s is protected, so only an administrator can %s", v.Path, change)
}

// checkMayChangeGroup is checkMayChange for a change that reaches all members of v's group.
func (s *State) checkMayChangeGroup(v Volume, byAdmin bool, change string) error {
	if byAdmin || v.protected() {
		return v.checkMayChange(byAdmin, change)
	}
	if m, found := s.protectedMember(v); found {
		return refuse(BadStatus, "%s: only an administrator can %s, because %s in group %s is protected", v.Path, change, m.Path, v.Group)
	}
	return nil
}

// protectedMember returns the first protected volume among [State.Members].
func (s *State) protectedMember(v Volume) (Volume, bool) {
	for _, m := range s.Members(v) {
		if m.protected() {
			return m, true
		}
	}
	return Volume{}, false
}

// inProtectedGroup reports whether v or another member of its group is protected. The third rule then covers v.
func (s *State) inProtectedGroup(v Volume) bool {
	_, found := s.protectedMember(v)
	return found
}

// offsetSource returns the member of v's group whose ID decides when in each interval the schedule runs. That is
// a protected member if possible. An owner could otherwise cause extra runs by deleting and restoring the first one.
func (s *State) offsetSource(v Volume) chunk.VolumeID {
	if m, found := s.protectedMember(v); found {
		return m.ID
	}
	return s.MemberIDs(v)[0]
}
