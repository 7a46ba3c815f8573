package api

import (
	"errors"
	"strings"

	"github.com/google/uuid"
	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/fsm"
)

// clone creates a lazy clone of the snapshot given by File and Name, or else clones Source.
func clone(p *params) operation {
	c := fsm.Clone{
		User: p.required("User"), Time: p.now, Destination: p.required("Destination"), Pool: p.filled("Poolset"),
		UUID: uuid.New(), Hidden: uuid.New(),
	}
	if bySource(p) {
		c.Snapshot, c.Path = source(p)
		p.required("Lazy")
		c.Lazy = p.flag("Lazy")
	} else {
		c.Path, c.Name = p.required("File"), p.required("Name")
		c.Lazy, c.ReadOnly = true, p.flag("Readonly")
	}
	return namingFile(c.Destination, change(c, renderTaskUUID))
}

// bySource reports whether a snapshot is named by Source rather than by File
// and Name.
func bySource(p *params) bool {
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

func children(p *params) operation {
	user, file, name := p.required("User"), p.required("File"), p.optional("Name")
	return survey(func(m Metadata, s *fsm.State) (reply, error) {
		clones, err := s.Children(user, file, name)
		if err != nil {
			return nil, err
		}
		deleted, err := s.TrashedChildren(user, file, name)
		return &client.FilesReply{TotalCount: len(clones), FileInfos: renderVolumes(m, clones), Deleted: renderVolumes(m, deleted)}, err
	})
}

// maxFamily limits the descendants in a GetFamily reply.
const maxFamily = 200

func getFamily(p *params) operation {
	user, file := p.required("User"), p.required("File")
	return survey(func(m Metadata, s *fsm.State) (reply, error) {
		family, more, err := s.Family(user, file, maxFamily)
		answer := &client.FamilyReply{Family: make([]client.Relative, len(family)), More: more}
		for i, r := range family {
			answer.Family[i].FileInfo = renderVolume(m, r.Volume)
			answer.Family[i].Parent = renderParent(s, r)
		}
		return answer, err
	})
}

func renderParent(s *fsm.State, r fsm.Relative) *client.Snapshot {
	if r.Parent.UUID == uuid.Nil {
		return nil
	}
	parent := renderSnapshot(s, r.Parent)
	return &parent
}

// getCloneRefStatus never returns RefUnchecked, because dependencies are known exactly. A volume
// that does not exist is unreferenced.
func getCloneRefStatus(p *params) operation {
	user, path := p.required("User"), p.required("Source")
	return query(func(s *fsm.State) (reply, error) {
		clones, err := s.Children(user, path, "")
		if refusal := (*fsm.Error)(nil); errors.As(err, &refusal) && refusal.Kind == fsm.NotExist {
			err = nil
		}
		status := client.Unreferenced
		if len(clones) > 0 {
			status = client.Referenced
		}
		return &client.RefStatusReply{RefStatus: status, CloneFileInfo: []client.CloneFile{}}, err
	})
}
