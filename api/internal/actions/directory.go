package actions

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/access"
	"github.com/localsnap/localsnap/api/internal/apierror"
	"github.com/localsnap/localsnap/api/internal/measure"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
)

func createDir(p *params) operation {
	c := fsm.CreateDir{User: p.required("User"), Time: p.now, Path: p.required("File")}
	if owner := p.filled("Owner"); owner != c.User {
		c.Owner = owner
	}

	return namingFile(c.Path, func(ctx context.Context, m Metadata) (reply, error) {
		if c.Owner != "" {
			if err := checkMayGive(ctx, m, c.Owner); err != nil {
				return nil, err
			}
		}
		return namingOwner(cmp.Or(c.Owner, c.User), just(c))(ctx, m)
	})
}

func listFile(p *params) operation {
	user, file, dir, page, now := p.required("User"), p.optional("File"), p.optional("Dir"), p.page(), p.now
	if id := p.optional("ID"); id != "" {
		return survey(func(m Metadata, s *fsm.State) (reply, error) {
			v, err := volumeWithID(s, user, id)
			if err != nil {
				return nil, err
			}
			return renderFiles(m, s, now, fsm.PageOf([]fsm.File{{Volume: &v}}, page), 1), nil
		})
	}
	if file == "" && dir == "" {
		p.fail("one of the parameters Dir and File is required and must not be empty")
	}
	if file != "" {
		return func(ctx context.Context, m Metadata) (reply, error) {
			return query(func(s *fsm.State) (reply, error) {
				f, err := s.File(user, file)
				return renderFilesWith(measure.SingleVolumeHealth(ctx, m, s), m, s, now, fsm.PageOf([]fsm.File{f}, page), 1), err
			})(ctx, m)
		}
	}
	after := p.optional("After")
	return func(ctx context.Context, m Metadata) (reply, error) {
		return query(func(s *fsm.State) (reply, error) {
			files, total, err := s.ListAfter(access.CallerOf(ctx).Sight(user), dir, after, page)
			return renderFiles(m, s, now, files, total), err
		})(ctx, m)
	}
}

// listLabeled is an action of its own, because an older server would ignore a new filter of ListFile. A cleanup
// would then delete all volumes.
func listLabeled(p *params) operation {
	user, label, after, page := p.required("User"), p.required("Label"), p.optional("After"), p.page()
	return survey(func(m Metadata, s *fsm.State) (reply, error) {
		files, total, err := s.Labeled(user, label, after, page)
		return renderFiles(m, s, p.now, files, total), err
	})
}

func deleteFile(p *params) operation {
	c := fsm.Delete{User: p.required("User"), Time: p.now, Path: p.required("File"), Deferred: p.flag("Deferred")}
	c.Permanent, c.Images = p.flag("Permanent"), p.flag("Images")
	if c.Permanent {
		p.required("ID")
	}

	id := p.optional("ID")
	if id == "" {
		return just(c)
	}
	c.Volume = p.volumeNumber(id)
	return matchingID(c.User, c.Path, id, just(c))
}

// volumeNumber returns the number with which id, the value of the parameter ID, begins.
func (p *params) volumeNumber(id string) (first chunk.VolumeID) {
	if _, err := fmt.Sscanf(id, "%d-", &first); err != nil || first == 0 {
		p.fail("parameter ID: %.64q is not the ID of a volume", id)
	}
	return first
}

// matchingID guards a command that expects the volume with an ID at path. The command itself compares only the number,
// which a restored cluster can reuse, and only from format 10 on.
func matchingID(user, path, id string, do operation) operation {
	return guarded(func(s *fsm.State) error {
		f, err := s.File(user, path)
		if err != nil {
			return nil // the command handles a missing path, and that of another user
		}
		if f.Volume == nil || measure.FileID(*f.Volume) != id {
			return apierror.New(client.InvalidStatus, "%s is no longer the volume that was selected: check it, and select it again", path)
		}
		return nil
	}, do)
}

func labelFile(p *params) operation {
	return just(fsm.LabelVolume{User: p.required("User"), Path: p.required("File"), Label: p.optional("Label")})
}

func setPersistentVolume(p *params) operation {
	c := fsm.SetPersistentVolume{User: p.required("User"), Path: p.required("File")}
	if err := json.Unmarshal([]byte(p.required("Record")), &c.Record); err != nil {
		p.fail("parameter Record: %v", err)
	}
	return just(c)
}

func rename(p *params) operation {
	c := fsm.Rename{User: p.required("User"), Path: p.required("File"), Destination: p.required("Destination")}
	return namingFile(c.Destination, just(c))
}

func restoreFile(p *params) operation {
	return just(fsm.RestoreFile{User: p.required("User"), Time: p.now, Path: p.required("File")})
}

func renderFiles(m Metadata, s *fsm.State, now uint64, files []fsm.File, total int) reply {
	return renderFilesWith(measure.VolumeHealth(m, s), m, s, now, files, total)
}

func renderFilesWith(health func(fsm.Volume) measure.Condition, m Metadata, s *fsm.State, now uint64, files []fsm.File, total int) reply {
	infos := make([]client.FileInfo, len(files))
	for i, f := range files {
		infos[i] = renderFile(m, s, now, f)
		if f.Volume != nil {
			addListedFields(&infos[i], s, now, *f.Volume, health(*f.Volume))
		}
	}
	return &client.FilesReply{TotalCount: total, FileInfos: infos}
}

// addListedFields completes info with the fields that only the lists of volumes have.
func addListedFields(info *client.FileInfo, s *fsm.State, now uint64, v fsm.Volume, c measure.Condition) {
	info.Backup, info.Health, info.Risk = renderBackup(s, v, now), c.Health, c.Risk
	info.Move = renderOwnMove(s, v, now)
	if v.Trash == nil {
		return
	}

	info.DeletedFrom = v.Trash.Path
	if !v.Trash.Kept {
		info.PurgedBy = now + s.TimeLeft(*v.Trash, now)
	}
}

func renderFile(m Metadata, s *fsm.State, now uint64, f fsm.File) client.FileInfo {
	switch {
	case f.Volume != nil:
		return renderVolume(m, s, now, *f.Volume)
	case f.Directory != nil:
		return client.FileInfo{
			File: f.Directory.Path, User: f.Directory.User, Type: client.Directory, Time: f.Directory.Time, Progress: 100,
		}
	}
	return client.FileInfo{Type: client.UnknownFile}
}
