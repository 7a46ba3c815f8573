package volume

import (
	"bytes"
	"context"
	"errors"
	"sync"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A client that does not know that its volume is encrypted, such as a guest's installer, would overwrite the LUKS
// header and store plain text. So the gateway refuses a change that removes the header's magic. LUKS itself writes the
// magic again whenever it updates the header. A volume without the magic stays writable.

// ErrRemovesHeader means that a change was refused, and had no effect.
var ErrRemovesHeader = errors.New("the volume is encrypted, and the change would remove its LUKS header")

// headerGuard is the state of that protection for one attachment.
type headerGuard struct {
	on     bool      // see wire.Opened.KeepsHeader
	logged sync.Once // the first refusal
}

// isAtRisk reports whether writing src, or zeros if that is nil, from off to end would alter a protected magic.
func (g *headerGuard) isAtRisk(off, end uint64, src []byte) bool {
	const length = uint64(len(chunk.LUKSMagic))
	if !g.on || off >= length {
		return false
	}

	covered := chunk.LUKSMagic[off:min(end, length)]
	return !bytes.HasPrefix(src, []byte(covered))
}

// checkHeader returns ErrRemovesHeader if c must be refused. The caller has locked the blocks of c.
func (c *change) checkHeader(ctx context.Context) error {
	v := c.volume
	if !v.header.isAtRisk(c.off, c.end, c.src) {
		return nil
	}

	first, err := v.fetch(ctx, 0, 0, chunk.BlockSize)
	if err != nil {
		return err
	}
	defer buffer.Give(first)
	if !bytes.HasPrefix(first, []byte(chunk.LUKSMagic)) {
		return nil
	}

	v.header.logged.Do(func() {
		v.session.log.Warn("refusing to overwrite the LUKS header of an encrypted volume; its client must open it with LUKS", "volume", v.volume.ID)
	})
	return ErrRemovesHeader
}
