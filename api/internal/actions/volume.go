package actions

import (
	"math"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/measure"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
)

func createFile(p *params) operation {
	c := fsm.CreateVolume{
		User: p.required("User"),
		Time: p.now,
		Path: p.required("File"),
		Size: p.volumeSize(),
		Layout: chunk.Layout{
			Unit:  p.number("StripeUnit", math.MaxUint64, 0),
			Count: p.number("StripeCount", math.MaxUint64, 0),
		},
		Pool:      p.optional("Poolset"),
		Encrypted: p.flag("Encrypted"),
	}
	if c.Encrypted && c.Size <= client.EncryptionHeader {
		p.fail("an encrypted volume must be larger than its header of %d bytes", client.EncryptionHeader)
	}
	return namingFile(c.Path, namingOwner(c.User, just(c)))
}

func setEncrypted(p *params) operation {
	return just(fsm.SetEncrypted{User: p.required("User"), Path: p.required("File"), Encrypted: p.flag("Encrypted")})
}

func protectFile(p *params) operation {
	return just(fsm.ProtectVolume{Path: p.required("File"), Protect: true})
}

func unprotectFile(p *params) operation { return just(fsm.ProtectVolume{Path: p.required("File")}) }

func extend(p *params) operation {
	c := fsm.Extend{User: p.required("User"), Path: p.required("File"), Size: p.volumeSize()}
	return just(c)
}

func renderVolumes(m Metadata, s *fsm.State, now uint64, volumes []fsm.Volume) []client.FileInfo {
	infos := make([]client.FileInfo, len(volumes))
	for i, v := range volumes {
		infos[i] = renderVolume(m, s, now, v)
	}
	return infos
}

func renderVolume(m Metadata, s *fsm.State, now uint64, v fsm.Volume) client.FileInfo {
	info := client.FileInfo{
		File:        v.Path,
		User:        v.User,
		Type:        client.Volume,
		Time:        v.Time,
		FileLength:  v.Size,
		StripeUnit:  v.Layout.Unit,
		StripeCount: v.Layout.Count,
		Status:      client.FileStatus(v.Status()),
		Readonly:    v.ReadOnly,
		Progress:    v.Progress,
		Mark:        client.Mark(v.Mark),
		DataLost:    v.Loss.Unreadable,
		Mismatch:    client.Mismatch(v.Mismatch),
		Rescued:     v.Rescued,
		Label:       v.Label,
		Encrypted:   v.Encrypted,
		PlainText:   hasPlainText(m, v),
		Group:       v.Group,
		Protection:  client.Protection(v.Protection),
		Deleting:    v.Deleting,
		LocalWrites: v.Expiry.LocalWrites,
		Limit:       renderLimit(v.Limit),
		Space:       measure.SpaceOf(m, v.ID),
		ID:          measure.FileID(v),
		Origin:      measure.OriginOf(s, v),
		Restored:    renderRestored(v.Restored),
	}
	info.Expires, info.ExpiryPostponed = s.ExpiryOf(v, now)
	if v.Trash == nil {
		info.Disposable, info.SkipsBackup = v.Expiry.Disposable, s.SkipsBackup(v)
	}
	info.Image, info.ImagesPending, info.Private = renderImageVolume(s, v, now), v.Image.Pending, v.Expiry.Private
	info.HasShares, info.FromShare = s.HasShares(v), v.FromShare
	info.PersistentVolume = (*client.PersistentVolume)(v.PersistentVolume)
	if info.Limit != nil {
		info.BindingLimit = new(client.Limit(v.BindingLimit()))
	}
	if v.Pool != fsm.DefaultPool {
		info.Poolset = v.Pool
	}
	if v.Schedule != nil {
		info.Schedule = new(renderSchedule(v.Schedule))
	}
	return info
}
