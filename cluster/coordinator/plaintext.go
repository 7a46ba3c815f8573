package coordinator

import (
	"bytes"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

const (
	// plainTextPeriod is the least pause between two searches for plain text.
	plainTextPeriod = 10 * time.Second
	// plainTextPauseFactor is the pause after a long search, as a multiple of its duration.
	plainTextPauseFactor = 100
)

// plainTexts finds the encrypted volumes that have data, but no LUKS header. Versions before 0.13.0 let any client
// write such a volume, and version 0.13.0 let it overwrite a header.
type plainTexts struct {
	*term
	chunkservers *chunkservers

	mu    sync.Mutex
	found map[chunk.VolumeID]bool // has no false values
}

func newPlainTexts(t *term, cs *chunkservers) *plainTexts {
	return &plainTexts{term: t, chunkservers: cs, found: make(map[chunk.VolumeID]bool)}
}

// PlainTextVolumes returns the sorted IDs of the encrypted volumes that had data but no LUKS header at their last check.
// It returns none unless this server is the leader.
func (c *Coordinator) PlainTextVolumes() []chunk.VolumeID {
	l, err := c.current()
	if err != nil {
		return nil
	}
	return l.plainTexts.list()
}

// HasPlainText reports whether [Coordinator.PlainTextVolumes] has a volume.
func (c *Coordinator) HasPlainText(id chunk.VolumeID) bool {
	l, err := c.current()
	if err != nil {
		return false
	}

	l.plainTexts.mu.Lock()
	defer l.plainTexts.mu.Unlock()
	return l.plainTexts.found[id]
}

func (p *plainTexts) list() []chunk.VolumeID {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Sorted(maps.Keys(p.found))
}

func (*plainTexts) pause(took time.Duration) time.Duration {
	const longest = time.Hour // drives that time out also prolong a search
	return min(max(plainTextPeriod, plainTextPauseFactor*took), longest)
}

// search checks all encrypted volumes. It first checks the known ones, which may be gone.
func (p *plainTexts) search(ctx context.Context) error {
	p.update(ctx, p.list())

	for next := chunk.VolumeID(0); ctx.Err() == nil; {
		var ids []chunk.VolumeID
		err := p.node.ReadLocal(func(s *fsm.State) error {
			ids, next = s.EncryptedAmong(next, volumesPerScan)
			return nil
		})
		if err != nil {
			return err
		}

		p.update(ctx, ids)
		if next == 0 {
			return nil
		}
	}
	return context.Cause(ctx)
}

// update checks some volumes. One that cannot be read keeps its last result, because doctor reports that fault itself.
func (p *plainTexts) update(ctx context.Context, ids []chunk.VolumeID) {
	for _, id := range ids {
		plain, err := p.lacksHeader(ctx, id)
		if plain { // a client may have begun to format it during that check
			plain, err = p.lacksHeader(ctx, id)
		}

		p.mu.Lock()
		switch {
		case err != nil:
			p.log.Debug("cannot check the LUKS header of a volume", "volume", id, "err", err)
		case plain:
			p.found[id] = true
		default:
			delete(p.found, id)
		}
		p.mu.Unlock()
	}
}

// lacksHeader reports whether a volume is encrypted and has data, but no LUKS header.
func (p *plainTexts) lacksHeader(ctx context.Context, id chunk.VolumeID) (bool, error) {
	var head fsm.Content
	var encrypted bool
	err := p.node.ReadLocal(func(s *fsm.State) error {
		head, encrypted = s.EncryptedHead(id)
		return nil
	})
	if err != nil || !encrypted {
		return false, err
	}

	block, err := p.readFirstBlock(ctx, head)
	if err != nil || bytes.HasPrefix(block, []byte(chunk.LUKSMagic)) {
		return false, err
	}
	empty, err := p.chunkservers.isEmpty(ctx, head)
	return !empty && err == nil, err
}

func (p *plainTexts) readFirstBlock(ctx context.Context, c fsm.Content) (block []byte, err error) {
	copyset := c.Volume.Range.OrFirst(p.chunkservers.firstRange()).Locate(c.Volume.Root, 0)
	err = p.chunkservers.callPrimary(ctx, copyset, func(ctx context.Context, conn *wire.Conn, epoch chunk.Epoch) (err error) {
		read := wire.Read{Copyset: copyset, Epoch: epoch, Len: chunk.BlockSize, View: []byte(c.View.Key())}
		block, err = conn.Call(ctx, wire.KindRead, read.Append(nil), nil)
		return err
	})
	return block, err
}
