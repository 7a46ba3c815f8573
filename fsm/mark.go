package fsm

import "github.com/google/uuid"

// Mark flags a volume whose content is incomplete. A marked volume cannot be snapshotted.
type Mark string

const (
	// Formatting means that a file system is being created. After an interruption, formatting
	// restarts even though the volume is not empty, unless another client has written to it since.
	Formatting Mark = "formatting"
	// Restoring means that the content is being restored from a backup. Only the restore can use
	// the volume.
	Restoring Mark = "restoring"
)

// MarkVolume sets or clears the Mark of a volume on behalf of the disk that writes to it.
type MarkVolume struct {
	User        string
	Reservation uuid.UUID
	Mark        Mark // empty when the content is complete

	ByAdmin bool `json:",omitempty" since:"12,drop"` // see [ByAdmin]
}

func (m Mark) check() error {
	if m != "" && m != Formatting && m != Restoring {
		return refuse(InvalidArgument, "%q is neither %s nor %s", string(m), Formatting, Restoring)
	}
	return nil
}

// unfinished returns the error for an operation that requires complete content.
func (v Volume) unfinished() error {
	return refuse(BadStatus, "%s is incomplete: %s has started and must finish first", v.Path, v.Mark)
}

func (c MarkVolume) apply(s *State) (any, error) {
	if err := c.Mark.check(); err != nil {
		return nil, err
	}
	r, err := s.Reservation(c.User, c.Reservation)
	if err != nil {
		return nil, err
	}
	v := s.volume(r.Volume)
	switch {
	case r.ReadOnly || r.After != uuid.Nil:
		return nil, refuse(Unsupported, "disk %s does not have write access", r.UUID)
	case c.Mark == "" && v.Mark == "":
		return nil, nil
	case c.Mark == Restoring && (v.Image.On || v.Expiry.LocalWrites):
		return nil, v.checkOrdinary("be overwritten by a restore")
	case r.Peer != uuid.Nil:
		return nil, s.checkUnpaired(r)
	case c.Mark != v.Mark && c.Mark != "" && r.Whole:
		return nil, refuse(BadStatus, "disk %s has already reported %s as complete: detach it and reserve the volume again", r.UUID, v.Path)
	}
	if err := v.checkMayChange(c.ByAdmin, "format it or restore into it"); err != nil {
		return nil, err
	}

	r.Whole = r.Whole || c.Mark == ""
	r.Formats = r.Formats || c.Mark == Formatting
	put(s, r)
	v.Mark = c.Mark
	put(s, v)
	return nil, nil
}
