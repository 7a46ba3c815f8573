package actions

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/internal/access"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/phrase"
)

// An auditor returns the describer of a request, or nil if the request leaves no note. The handler has parsed p.
type auditor func(p *params) describer

// A describer returns the note about a request, from the state before it. It returns "" for no note.
type describer func(*fsm.State) string

// audited returns an operation that notes among the events who has changed something with do.
func audited(action string, p *params, do operation) operation {
	row := table[action]
	if row.audit == nil {
		return do
	}
	describe := row.audit(p)
	if describe == nil {
		return do
	}
	changed := changedVolume(action, p)
	return func(ctx context.Context, m Metadata) (reply, error) {
		var what, volume string
		err := m.ReadLocal(func(s *fsm.State) error {
			what, volume = describe(s), changed(s)
			return nil
		})
		if err != nil {
			return nil, err
		}
		if what == "" {
			return do(ctx, m)
		}

		who := access.CallerOf(ctx)
		actor := cmp.Or(who.User, who.Node, "an unauthenticated client")
		event := fsm.Event{Key: action, Severity: fsm.Note, What: what, Why: "requested by " + actor, Time: p.now, Volume: volume}
		note := fsm.RecordEvents{Events: []fsm.Event{event}, Actor: actor}
		if row.carriesNote {
			return do(context.WithValue(ctx, noteKey{}, &note), m)
		}

		before := row.probe.take(m, p)
		answer, err := do(ctx, m)
		unchanged := before != "" && row.probe.take(m, p) == before
		if err == nil && !unchanged {
			// The change has succeeded, also if its event is lost with the leadership.
			_, _ = m.Do(ctx, note)
		}
		return answer, err
	}
}

// noteKey is the context key of the *fsm.RecordEvents that the request's command must carry.
type noteKey struct{}

// withNote adds the request's note, if it has one, to a command that can carry it. Both then take one log entry.
func withNote(ctx context.Context, command fsm.Command) fsm.Command {
	note, _ := ctx.Value(noteKey{}).(*fsm.RecordEvents)
	return fsm.WithNote(command, note)
}

// notes returns an auditor that fills a format with the values of some parameters. A request that cancels an earlier
// one leaves no note.
func notes(format string, parameters ...string) auditor {
	return func(p *params) describer {
		if p.read["Cancel"] && p.flag("Cancel") {
			return nil
		}
		var values []any
		for _, name := range parameters {
			values = append(values, usedParameter(p, name))
		}
		return func(*fsm.State) string { return fmt.Sprintf(format, values...) }
	}
}

// usedParameter returns a parameter that the handler has read, and "" for any other. Reading another one would
// suppress the warning that the action ignores it.
func usedParameter(p *params, name string) string {
	if !p.read[name] {
		return ""
	}
	return p.optional(name)
}

func usedUUID(p *params) uuid.UUID {
	id, _ := uuid.Parse(usedParameter(p, "UUID")) // the handler rejects an invalid one
	return id
}

func notesRollback(p *params) describer {
	volume := cmp.Or(usedParameter(p, "Destination"), usedParameter(p, "File"))
	snapshot := cmp.Or(usedParameter(p, "Source"), usedParameter(p, "Name"))
	return func(*fsm.State) string { return fmt.Sprintf("%.400s was rolled back to snapshot %s", volume, snapshot) }
}

func notesTakeOver(p *params) describer {
	id := usedUUID(p)
	return func(s *fsm.State) string {
		r, _ := s.Reservation(fsm.Root, id) // if there is none, the request fails
		return fmt.Sprintf("%.400s was taken over by a disk of %s", r.Path, r.Machine)
	}
}

func notesDeletedSnapshot(p *params) describer {
	id, file, name := usedUUID(p), usedParameter(p, "File"), usedParameter(p, "Name")
	return func(s *fsm.State) string { return describeDeletedSnapshot(s, id, file, name) }
}

func notesDeletedReservation(p *params) describer {
	id, parks := usedUUID(p), p.flag("Park")
	return func(s *fsm.State) string { return describeDeletedReservation(s, id, parks) }
}

func describeDeletedSnapshot(s *fsm.State, id uuid.UUID, file, name string) string {
	if id != uuid.Nil {
		n, err := s.SnapshotByUUID(fsm.Root, id, "")
		if err != nil || n.MadeBy == fsm.ByBackup { // each backup deletes the snapshot of the previous one
			return ""
		}
		file, name = n.Path, n.Name
	}
	return fmt.Sprintf("snapshot %.400s@%s was deleted", file, name)
}

func describeDeletedReservation(s *fsm.State, id uuid.UUID, parks bool) string {
	r, err := s.Reservation(fsm.Root, id)
	v, _ := s.VolumeByID(r.Volume)
	if err != nil || parks || isRoutine(r, v) {
		return ""
	}
	return fmt.Sprintf("the reservation of %.400s for %s was deleted", r.Path, r.Machine)
}

// isRoutine reports whether a reservation belongs to a job or a transfer that deletes it as its last step.
func isRoutine(r fsm.Reservation, v fsm.Volume) bool {
	if v.Expiry.Disposable || r.IsDraft() {
		return true
	}

	backsUp := r.Snapshot != uuid.Nil && strings.HasPrefix(r.Device, phrase.BackupDevice)
	fills := strings.HasPrefix(r.Purpose, phrase.Restore) || strings.HasPrefix(r.Purpose, phrase.Import)
	completed := fills && v.Mark != fsm.Restoring // otherwise a user cancels it
	return backsUp || completed || v.Restored.State == fsm.Standby
}
