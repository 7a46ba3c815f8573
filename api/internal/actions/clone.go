package actions

import (
	"context"
	"errors"
	"math"
	"strings"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/measure"
	"github.com/localsnap/localsnap/fsm"
)

// clone creates a clone of the snapshot given by File and one of Name, Newest and Image, or else clones Source.
func clone(p *params) operation {
	c := fsm.Clone{
		User: p.required("User"), Time: p.now, Destination: p.required("Destination"), Pool: p.filled("Poolset"),
		UUID: uuid.New(), Hidden: uuid.New(), Label: p.optional("Label"), ExpiresIn: expiresIn(p), Disposable: p.flag("Disposable"),
		Private: p.flag("Private"), LocalWrites: p.flag("LocalWrites"), Newest: p.flag("Newest"), Image: p.flag("Image"),
	}
	if c.Disposable && c.ExpiresIn == 0 {
		p.fail("parameter Disposable requires ExpiresIn")
	}

	if c.Private && !c.Disposable {
		p.fail("parameter Private requires Disposable")
	}
	if c.LocalWrites && !c.Private {
		p.fail("parameter LocalWrites requires Private")
	}

	if p.has("Size") || p.has("Bytes") {
		if c.Size = p.volumeSize(); c.Size == 0 {
			p.fail("parameters Size and Bytes must not be 0: omit them for the size of the source")
		}
	}
	if p.has("Every") || p.has("Keep") || p.has("At") {
		c.Every, c.Keep, c.At = p.schedule()
	}

	switch {
	case c.Newest, c.Image:
		selector := "Newest"
		if c.Image {
			selector = "Image"
		}

		if p.optional("Name") != "" || p.optional("Source") != "" {
			p.fail("parameter %s excludes Name and Source: give the volume as File", selector)
		}
		c.Path = p.required("File")
		c.Lazy, c.ReadOnly = lazyByDefault(p), p.flag("Readonly")
	case bySource(p):
		c.Snapshot, c.Path = source(p)
		p.required("Lazy")
		c.Lazy = p.flag("Lazy")
		return matchingFile(p, c, namingClone(c))
	default:
		c.Path, c.Name = p.required("File"), p.required("Name")
		c.Lazy, c.ReadOnly = lazyByDefault(p), p.flag("Readonly")
	}
	return namingClone(c)
}

// namingClone is createClone with the checks of the new volume's path, owner and retention policy.
func namingClone(c fsm.Clone) operation {
	return namingFile(c.Destination, namingOwner(c.User, scheduling(c.User, c.Destination, c.Every, c.Keep, createClone(c))))
}

// lazyByDefault returns Lazy for a clone of File. Beside a Source, Lazy belongs to the form that File overrides.
func lazyByDefault(p *params) bool { return p.has("Source") || !p.has("Lazy") || p.flag("Lazy") }

// matchingFile guards the clone of a Source. If the request also has File, that must be the source's volume.
func matchingFile(p *params, c fsm.Clone, do operation) operation {
	file := p.optional("File")
	if file == "" || file == c.Path {
		return do
	}
	if c.Snapshot == uuid.Nil {
		p.fail("parameters File and Source name different volumes: give File with Name, or only Source")
	}

	return guarded(func(s *fsm.State) error {
		_, err := s.ListedSnapshot(c.User, c.Snapshot, file, "")
		if refusal, refused := errors.AsType[*fsm.Error](err); refused && refusal.Kind == fsm.NotExist {
			return nil // the command recognizes a repeat, whose snapshot may be gone
		}
		return err
	}, do)
}

// createClone returns the operation that executes c, and replies with the task and the volume's ID.
func createClone(c fsm.Clone) operation {
	return func(ctx context.Context, m Metadata) (reply, error) {
		return change(c, func(t fsm.Task) reply {
			v := fsm.Volume{ID: t.Volume, Time: t.Time}
			if repeated := t.UUID != c.UUID; repeated { // a move may have changed t.Volume since
				_ = m.ReadLocal(func(s *fsm.State) error { // an outdated ID selects no other volume
					moved, err := s.VolumeByID(t.Volume)
					v.First = moved.First
					return err
				})
			}
			return &client.CloneReply{UUID: t.UUID.String(), ID: measure.FileID(v)}
		})(ctx, m)
	}
}

// bySource reports whether a snapshot is named by Source rather than by File and Name.
func bySource(p *params) bool {
	if p.has("Source") && p.has("Name") && !p.has("File") {
		p.fail("parameter Name needs File, and does not select a snapshot of Source: give the volume as File, or omit Name")
	}
	return p.has("Source") && !(p.has("File") && p.has("Name"))
}

// source parses Source, which is a snapshot's UUID or a volume's path.
func source(p *params) (snapshot uuid.UUID, path string) {
	text := p.optional("Source")
	if strings.HasPrefix(text, "/") {
		return uuid.Nil, text
	}
	snapshot, ok := parseUUID(text)
	if !ok {
		p.fail("parameter Source: %.64q is neither the UUID of a snapshot nor the absolute path of a volume", text)
	}
	return snapshot, ""
}

// flatten selects the clone by File, or else by the UUID of its task.
func flatten(p *params) operation {
	c := fsm.Flatten{User: p.required("User"), Path: p.optional("File")}
	if c.Path == "" {
		if !p.has("UUID") {
			p.fail("one of the parameters File and UUID is required and must not be empty")
		}
		c.UUID = p.uuid("UUID")
	}
	return just(c)
}

// children is paged only on request, as the manual promises.
func children(p *params) operation {
	live := fsm.ChildFilter{User: p.required("User"), Path: p.required("File"), Name: p.optional("Name")}
	trashed := live
	trashed.Trashed = true
	page := p.page()
	if !p.has("Limit") {
		page.Limit = math.MaxInt
	}

	return survey(func(m Metadata, s *fsm.State) (reply, error) {
		clones, total, err := s.ChildrenPage(live, page)
		if err != nil {
			return nil, err
		}
		deleted, _, err := s.ChildrenPage(trashed, page)
		if err != nil {
			return nil, err
		}

		answer := &client.FilesReply{TotalCount: total, FileInfos: renderVolumes(m, s, p.now, clones), Deleted: renderVolumes(m, s, p.now, deleted)}
		answer.GuestClones, err = countGuestClones(s, live.User, live.Path, live.Name)
		return answer, err
	})
}

func countGuestClones(s *fsm.State, user, path, name string) (client.GuestClones, error) {
	guests, err := s.GuestClones(user, path, name)
	return client.GuestClones{Live: guests.Live, Deleted: guests.Trashed}, err
}

// maxFamily limits the descendants in a GetFamily reply.
const maxFamily = 200

func getFamily(p *params) operation {
	user, file := p.required("User"), p.required("File")
	return survey(func(m Metadata, s *fsm.State) (reply, error) {
		family, more, err := s.Family(user, file, maxFamily)
		if err != nil {
			return nil, err
		}

		answer := &client.FamilyReply{Family: make([]client.Relative, len(family)), More: more}
		for i, r := range family {
			answer.Family[i] = renderRelative(m, s, p.now, r)
			if v := r.Volume; v.Path == file {
				answer.Flattened = v.Origin != nil && v.Parent == uuid.Nil
			}
		}
		answer.GuestClones, err = countGuestClones(s, user, file, "")
		return answer, err
	})
}

func renderRelative(m Metadata, s *fsm.State, now uint64, r fsm.Relative) client.Relative {
	return client.Relative{FileInfo: renderVolume(m, s, now, r.Volume), Parent: renderParent(s, r), Source: renderSource(r.Source)}
}

func renderParent(s *fsm.State, r fsm.Relative) *client.Snapshot {
	if r.Parent.UUID == uuid.Nil {
		return nil
	}
	parent := renderSnapshot(s, r.Parent)
	return &parent
}

func renderSource(source fsm.Source) *client.CloneSource {
	if source == (fsm.Source{}) {
		return nil
	}
	return &client.CloneSource{File: source.Path, Name: source.Name, Foreign: source.Foreign, Gone: source.Gone}
}

// getCloneRefStatus never returns RefUnchecked, because dependencies are known exactly. A volume
// that does not exist is unreferenced.
func getCloneRefStatus(p *params) operation {
	user, path := p.required("User"), p.required("Source")
	return query(func(s *fsm.State) (reply, error) {
		_, clones, err := s.ChildrenPage(fsm.ChildFilter{User: user, Path: path}, fsm.Page{})
		if refusal := (*fsm.Error)(nil); errors.As(err, &refusal) && refusal.Kind == fsm.NotExist {
			err = nil
		}
		guests, _ := s.GuestClones(user, path, "") // it fails as ChildrenPage does
		status := client.Unreferenced
		if clones > 0 || guests.Live > 0 {
			status = client.Referenced
		}
		return &client.RefStatusReply{RefStatus: status, CloneFileInfo: []client.CloneFile{}}, err
	})
}
