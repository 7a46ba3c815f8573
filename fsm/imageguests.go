package fsm

import (
	"slices"

	"github.com/localsnap/localsnap/internal/quote"
	"github.com/localsnap/localsnap/internal/warning"
)

// A saved image inherits the guests of the newest image. An older image becomes the newest when its successor is
// withdrawn, or when the owner confirms it after a restore of the metadata. It may have former guests, whom the owner has
// left out of later images. They keep that older image, but must not get the next ones.
//
// So the older image records in Snapshot.Heirs the guests that its successor would have passed on. Heirs grants
// nothing: a save inherits only the guests that are in both Heirs and Share. Whatever ends or suspends a share
// therefore needs no knowledge of Heirs.

// heirsFormat is the first format with Snapshot.Heirs.
const heirsFormat = 17

// InheritedShare returns the share that the next image inherits from n.
func (n Snapshot) InheritedShare() Share {
	if n.Heirs == nil {
		return n.Share
	}
	return n.Share.within(*n.Heirs)
}

// within returns h without the guests that limit does not include.
func (h Share) within(limit Share) Share {
	if limit.All {
		return h
	}

	users := slices.DeleteFunc(slices.Clone(limit.Users), func(user string) bool { return !h.includes(user) })
	if len(users) == 0 {
		return Share{}
	}
	return Share{Users: users}.continuing(h, nil)
}

// limitHeirs keeps the image n from passing on other guests than its successor would have. The caller stores n.
func (s *State) limitHeirs(n *Snapshot, successor Snapshot) {
	limit := successor.InheritedShare()
	if s.Format() < heirsFormat || n.InheritedShare().beyond(limit) == "" {
		return
	}
	n.Heirs = &Share{Users: n.InheritedShare().within(limit).Users}
}

// heirsOf returns the Heirs of n after the command. They gain each guest that it names, even an existing one.
func (c ShareSnapshot) heirsOf(n Snapshot) (*Share, error) {
	var users []string
	switch {
	case c.Heirs != nil:
		users = c.Heirs.Users
	case n.Heirs != nil && !c.All:
		users = slices.Concat(n.InheritedShare().Users, c.With)
	default:
		return nil, nil
	}

	heirs := ShareSnapshot{With: users}.addTo(Snapshot{User: n.User})
	return &heirs, checkGuests(heirs.Users)
}

// LimitsHeirs reports whether the next image would inherit only some of the guests of n.
func (n Snapshot) LimitsHeirs() bool {
	return n.Heirs != nil && n.Share.beyond(n.InheritedShare()) != ""
}

// succeedGuests settles the guests of v's next save after the deletion of its newest image, and returns the warnings
// about them.
func (s *State) succeedGuests(v Volume, deleted Snapshot) (warnings []string) {
	previous := s.previousImage(v)
	former := previous.InheritedShare().beyond(deleted.InheritedShare())
	if former == "" {
		return nil
	}
	if s.Format() < heirsFormat {
		return []string{warning.GuestsOfOlderImageReturn.With(former)}
	}

	s.limitHeirs(&previous, deleted)
	put(s, previous)
	return []string{warning.GuestsOfOlderImage.With(previous.Name, former, quote.Argument(v.Path+"@"+previous.Name))}
}
