package client

import "context"

// EncryptionHeader is the size, in bytes, of the LUKS header at the start of an encrypted volume. The
// sizes in requests and replies include it.
const EncryptionHeader = 16 << 20

// WithHeader returns the size of a volume that offers usable bytes.
func WithHeader(usable uint64, encrypted bool) uint64 {
	if encrypted {
		return usable + EncryptionHeader
	}
	return usable
}

// Usable returns the size of the volume's disk, in bytes.
func (f FileInfo) Usable() uint64 {
	return f.FileLength - min(f.FileLength, WithHeader(0, f.Encrypted))
}

// Usable returns the size of the snapshot's disk, in bytes.
func (s Snapshot) Usable() uint64 {
	return FileInfo{FileLength: s.FileLength, Encrypted: s.Encrypted}.Usable()
}

// SetEncrypted records whether clients encrypt a volume. It does not change the content.
func (c *Client) SetEncrypted(ctx context.Context, r SetEncryptedRequest) error {
	return c.do(ctx, "SetEncrypted", r, new(Reply))
}

// SetEncryptedRequest is the request of [Client.SetEncrypted].
type SetEncryptedRequest struct {
	User      string
	File      string
	Encrypted bool
}
