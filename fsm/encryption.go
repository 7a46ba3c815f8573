package fsm

import (
	"cmp"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Clients encrypt volumes with LUKS, and the cluster never has a key. It only records which volumes
// are encrypted, so that a client without the key refuses to use one. Like the size, that record
// belongs to the content: a snapshot takes it from its volume, and passes it on to clones and rollbacks.
//
// An NBD client knows nothing of that record. If it were the first to write, the volume would store plain text. Only the
// drives know whether a volume is empty, so the leader asks them about the content that NeedsHeader returns. Such a
// client could also overwrite the header later, so the gateway refuses that for the same writers.

// SetEncrypted records whether a volume is encrypted. It does not change the content.
type SetEncrypted struct {
	User      string
	Path      string
	Encrypted bool
}

func (c SetEncrypted) apply(s *State) (any, error) {
	if err := cmp.Or(checkUser(c.User), checkPath(c.Path)); err != nil {
		return nil, err
	}
	v, err := s.liveVolume(c.User, c.Path)
	if err != nil || v.Encrypted == c.Encrypted {
		return nil, err
	}

	_, drafting := s.WritingDisk(v.ID)
	if encryptsDraft := c.Encrypted && drafting; v.Image.On && !encryptsDraft {
		return nil, v.checkOrdinary("change its encryption, except to encrypt a draft")
	}

	v.Encrypted = c.Encrypted
	put(s, v)
	return nil, nil
}

// NeedsHeader returns the head of a volume if it must already have a LUKS header before a client may write to it.
// r is that client's reservation, or zero. A client that formats or restores the volume writes the header itself.
func (s *State) NeedsHeader(id chunk.VolumeID, r Reservation) (head Content, needed bool) {
	v, err := s.VolumeByID(id)
	if err != nil || !v.Encrypted || s.Format() < 16 {
		return head, false
	}

	onlyReads := v.ReadOnly || r.ReadOnly || v.Mismatch != ""
	writesHeader := r.Formats || r.Restores || r.IsDraft() || v.Mark == Restoring || v.IsTarget()
	followsWriter := r.Peer != uuid.Nil
	if onlyReads || writesHeader || followsWriter {
		return head, false
	}
	return Content{Volume: v, View: s.headView(v)}, true
}

// NoHeader returns the refusal for the writer of an encrypted volume that lacks its LUKS header.
func (v Volume) NoHeader() error {
	return refuse(BadStatus, "%s is encrypted but is not formatted yet, so this client would store plain text: "+
		"first run localsnap attach with its key, and then write through that disk or with LUKS", v.Path)
}

// EncryptedAmong returns the encrypted ones among limit volumes, starting at the ID from. next is 0 after the last volume.
func (s *State) EncryptedAmong(from chunk.VolumeID, limit int) (ids []chunk.VolumeID, next chunk.VolumeID) {
	for v := range recordsFrom[Volume](s, Volume{ID: from}.key()) {
		if limit == 0 {
			return ids, v.ID
		}
		limit--

		if v.Encrypted {
			ids = append(ids, v.ID)
		}
	}
	return ids, 0
}

// EncryptedHead returns the head of an encrypted volume, unless that volume is deleted or its content is incomplete.
func (s *State) EncryptedHead(id chunk.VolumeID) (head Content, ok bool) {
	v, err := s.VolumeByID(id)
	if err != nil || !v.Encrypted {
		return head, false
	}

	disk, _ := s.WritingDisk(id)
	deleted := v.Trash != nil || v.Purging
	incomplete := v.Mark != "" || v.IsTarget() || disk.IsDraft() || disk.Restores || v.Expiry.LocalWrites
	if deleted || incomplete || cmp.Or(v.checkReadable(), v.checkHead()) != nil {
		return head, false
	}
	return Content{Volume: v, View: s.headView(v)}, true
}
