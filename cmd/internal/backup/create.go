package backup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/localsnap/localsnap/chunkserver/buffer"
)

// Source is the snapshot that a backup reads. Its methods are called concurrently.
type Source interface {
	// Read returns n bytes at off, in a buffer from package buffer that the caller releases.
	Read(ctx context.Context, off, n int64) ([]byte, error)
	// Knows reports whether Changed accepts the snapshot with this UUID as since.
	Knows(ctx context.Context, snapshot string) (bool, error)
	// Changed returns, in order, the ranges in [off, off+n) that may differ from the snapshot since.
	// If since is empty, it returns all ranges that may hold data. A snapshot counts as zeros past its end.
	Changed(ctx context.Context, since string, off, n int64) ([]Range, error)
	// Origins returns the IDs of the volumes that this one was cloned from, parent first.
	Origins(ctx context.Context) ([]string, error)
}

// Range is a byte range of a volume.
type Range struct{ Offset, Length int64 }

const (
	// attempts is how often Create starts a backup that loses its lock or its base snapshot, or meets
	// unrecorded damage.
	attempts = 3
	// regionsPerQuery is the number of regions covered by one call to Changed. It bounds the reply's size.
	regionsPerQuery = 16
	// regionsAtOnce is the number of regions processed concurrently. It bounds the memory for block lists.
	regionsAtOnce = 4
	// readsAtOnce bounds the concurrent reads or writes for one piece of scattered blocks.
	readsAtOnce = 16
)

var errBaseDeleted = errors.New("the snapshot of the previous backup was deleted during this backup")

// Create backs up the snapshot that b describes, and returns the completed backup. It is idempotent:
// if an intact backup of the snapshot exists, Create returns that. After an interruption, it does not
// upload again the pieces that have arrived. If the existing backup is a base, Create makes it ordinary.
//
// It compares unchanged blocks with the previous backup as w specifies. If some differ, it compares
// all, stores those that differ, and sets Healed.
func (r *Repository) Create(ctx context.Context, b Backup, from Source, w *Work) (Backup, error) {
	b.kind, b.catalog = ordinaryKind, ""
	return r.createWithRestarts(ctx, b, "", from, w)
}

// createWithRestarts implements Create and CreateBase. Holder is that of the pin of a base.
func (r *Repository) createWithRestarts(ctx context.Context, b Backup, holder string, from Source, w *Work) (Backup, error) {
	if err := r.CheckSize(b.Size); err != nil {
		return b, err
	}
	if !b.IsBase() {
		b.Checked = w.Began
	}
	defer w.begin(b.Volume)()
	check, full := false, w.Full
	for left := attempts; ; {
		made, err := r.create(ctx, &creation{r: r, from: from, work: w, made: b, checks: check, full: full}, holder)
		metDamage := errors.Is(err, errUnrecorded) || errors.Is(err, errDamageFound)
		restart := errors.Is(err, errLost) || errors.Is(err, errBaseDeleted) || metDamage
		switch {
		case errors.Is(err, errMismatch):
			full = true
		case restart && left > 1:
			left--
		default:
			return made, err
		}
		check = check || errors.Is(err, errUnrecorded)
		r.log.Warn("restarting the backup", "volume", b.Volume, "err", err)
	}
}

// create makes one attempt under the volume's lock.
func (r *Repository) create(ctx context.Context, c *creation, holder string) (Backup, error) {
	needsPin := c.made.IsBase()
	l, err := r.lock(ctx, backingUp(r.folder(c.made.ID)))
	if err != nil {
		return c.made, err
	}
	defer l.release(ctx)

	made, err := r.createLocked(ctx, l, c)
	if err == nil && needsPin {
		err = r.Retain(ctx, made, holder)
	}
	return made, err
}

func (r *Repository) createLocked(ctx context.Context, l *lock, c *creation) (Backup, error) {
	b, from := c.made, c.from
	c.damaged, c.repaired = make(map[string]bool), make(map[string]bool)
	listed, err := r.listVolume(ctx, b.ID)
	if err != nil {
		return b, err
	}
	if err := r.enterListed(ctx, r.folder(b.ID), listed); err != nil && ctx.Err() == nil {
		r.log.Warn("cannot update the record of the manifests; continuing", "volume", b.Volume, "err", err)
	}
	var exists bool
	c.base, exists, err = r.reference(ctx, b, listed, from)
	promotes := exists && b.kind == ordinaryKind && c.base.kind != ordinaryKind
	if promotes {
		c.base, err = r.promote(ctx, l, c.base, b)
	}
	if err == nil {
		err = c.findDamage(ctx, l.now())
	}
	if err != nil {
		return b, err
	}
	c.baseDamaged = len(c.damaged) > 0
	if exists && !c.baseDamaged && !c.full {
		return c.base, nil
	}
	if exists { // a repair replaces the manifest
		c.made.Group, c.made.Members, c.made.Job = c.base.Group, c.base.Members, c.base.Job
		c.made.kind, c.made.catalog, c.made.Checked = c.base.kind, c.base.catalog, c.base.Checked
	}
	if err := c.chooseShare(ctx, listed); err != nil {
		return b, err
	}
	if err := c.run(ctx); err != nil {
		if known, askErr := from.Knows(ctx, c.base.Snapshot); c.base.Snapshot != "" && !known && askErr == nil {
			err = fmt.Errorf("%w: %w", errBaseDeleted, err)
		}
		return b, err
	}
	if c.mayInheritDamage() {
		return b, errDamageFound
	}
	if exists && len(c.damaged) == 0 && c.wrongBlocks == 0 {
		return c.base, nil
	}
	c.made.avoids = c.records.digest(c.repaired)
	c.noteHealing()
	if c.made.needsImageBase() { // first, so that no interruption leaves the backup without it
		repaired := len(c.damaged) > 0 || c.wrongBlocks > 0
		if err := r.storeImageBase(ctx, l, c.made, repaired); err != nil {
			return b, err
		}
	}
	if err := r.publish(ctx, l, c.made); err != nil {
		return b, err
	}
	r.clearDamageRecords(ctx, c.records, func(piece string) bool { return c.repaired[piece] })
	return c.made, nil
}

// publish writes the manifest of a backup whose pieces are stored. It first writes an unfinished copy,
// which Prune honors, and then confirms that the lock has held. The pieces are therefore safe even if
// the lock expires before the final write.
func (r *Repository) publish(ctx context.Context, l *lock, b Backup) error {
	text, err := formatManifest(b)
	if err != nil {
		return err
	}
	sealed, err := r.seal(text)
	if err != nil {
		return err
	}
	draft := r.object(unfinished, b)
	if err := r.backend.Put(ctx, draft, sealed); err != nil {
		return err
	}
	if err := l.held(ctx); err != nil {
		return errors.Join(err, r.backend.Delete(ctx, draft))
	}
	if err := r.backend.Put(ctx, r.object(backups, b), sealed); err != nil {
		return err
	}
	if err := r.enterPublished(ctx, b); err != nil { // the draft stays, and protects the pieces instead
		r.log.Warn("the backup is complete, but not in the record of the manifests; the next prune adds it", "backup", b, "err", err)
		return nil
	}
	if err := r.cleanUp(ctx, draft); err != nil { // the backup is complete regardless
		r.log.Warn("cannot delete the unfinished manifest; prune deletes it after a week", "object", draft, "err", err)
	}
	return nil
}

// creation holds the state of one attempt to create a backup.
type creation struct {
	r           *Repository
	from        Source
	work        *Work
	base        Backup        // the reference (reference.go)
	baseDamaged bool          // damaged was not empty when the attempt began
	checks      bool          // this attempt needs a listing of all pieces (check.go)
	full        bool          // this attempt compares all blocks (compare.go)
	due         duePieces     // the pieces that it compares (share.go)
	share       []Range       // the ranges in which it compares the holes
	records     damageRecords // of the entire repository

	mu          sync.Mutex      // guards the fields below while run is active
	made        Backup          // only its lists and Sent change
	damaged     map[string]bool // pieces of base that are missing or corrupt
	repaired    map[string]bool // damaged pieces that were uploaded again or found intact
	wrongBlocks int             // number of blocks that differed although they were reported as unchanged

	foundNewDamage bool // the comparison has added to damaged
}

// mayInheritDamage reports whether a region that run has not compared may still reference a damaged piece.
func (c *creation) mayInheritDamage() bool {
	if c.full || !c.foundNewDamage {
		return false
	}
	for piece := range c.damaged {
		if !c.repaired[piece] {
			return true
		}
	}
	return false
}

func (c *creation) isDamaged(piece string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.damaged[piece]
}

// run stores the backup's pieces and block lists.
func (c *creation) run(ctx context.Context) error {
	c.made.lists, c.made.Sent = make(map[int]list), 0
	group, inner := errgroup.WithContext(ctx)
	group.SetLimit(regionsAtOnce)
	regions := int((c.made.Size + regionSize - 1) / regionSize)
	for first := 0; first < regions && inner.Err() == nil; first += regionsPerQuery {
		changed, err := c.changed(inner, c.base.Snapshot, first, min(regionsPerQuery, regions-first))
		if err != nil {
			return errors.Join(err, group.Wait())
		}
		for i, spans := range changed {
			region := first + i
			group.Go(func() error {
				if err := c.region(inner, region, spans); err != nil {
					return fmt.Errorf("%s, GiB %d: %w", c.made.Volume, region, err)
				}
				return nil
			})
		}
	}
	return errors.Join(group.Wait(), ctx.Err())
}

// changed returns, for each of a range of regions, the blocks that may have changed since a snapshot.
func (c *creation) changed(ctx context.Context, since string, first, regions int) ([][]span, error) {
	off := int64(first) * regionSize
	n := min(int64(regions)*regionSize, int64(c.made.Size)-off)
	ranges, err := c.from.Changed(ctx, since, off, n)
	if err != nil {
		return nil, err
	}
	// The volume may have shrunk to the middle of its last region. The base's blocks beyond that are gone.
	whole := (n + regionSize - 1) / regionSize * regionSize
	if cut := min(int64(c.base.Size), off+whole) - (off + n); cut > 0 {
		ranges = append(ranges, Range{off + n, cut})
		n += cut
	}
	all := spansByRegion(ranges, off, n)
	for _, spans := range all {
		c.work.planVolume(c.made.ID, blocksInSpans(spans)*blockSize)
	}
	return all, nil
}

// region stores the new pieces and the block list of one region.
func (c *creation) region(ctx context.Context, region int, changed []span) error {
	had := c.base.lists[region]
	if len(changed) == 0 && !c.baseDamaged && !c.mayCompare(region) {
		c.done(region, had, 0)
		return nil
	}
	var old []stored
	var err error
	if had.name != "" {
		old, err = c.r.sharedList(ctx, region, had.name, c.work)
	}
	if isDamage(err) && !c.checks && !c.isDamaged(had.name) {
		return fmt.Errorf("%w: %w", errUnrecorded, err)
	}
	if isDamage(err) {
		c.r.log.Warn("rebuilding a damaged block list from the volume", "volume", c.made.Volume, "GiB", region, "err", err)
		all, err := c.changed(ctx, "", region, 1)
		if err != nil {
			return err
		}
		old, changed = nil, all[0]
	} else if err != nil {
		return err
	}
	wrong, err := c.compare(ctx, region, old, changed)
	if err != nil {
		return err
	}
	changed = append(changed, wrong...)
	hasDamage := slices.ContainsFunc(old, func(s stored) bool { return c.isDamaged(s.name) })
	intact := !hasDamage && (len(old) > 0 || had.name == "")
	if len(changed) == 0 && intact {
		c.done(region, had, 0)
		return nil
	}
	wanted, kept := plan(old, changed, c.isDamaged)
	made := make([]stored, len(wanted))
	sent := make([]int, len(wanted))
	err = c.r.eachInSlot(ctx, len(wanted), func(ctx context.Context, i int) (err error) {
		made[i], sent[i], err = c.piece(ctx, region, wanted[i])
		return err
	})
	if err != nil {
		return err
	}
	now := slices.DeleteFunc(append(kept, made...), func(s stored) bool { return len(s.runs) == 0 })
	slices.SortStableFunc(now, func(a, b stored) int { return a.runs[0].at - b.runs[0].at })
	l, more := list{blocks: blocksIn(now)}, 0
	if len(now) > 0 {
		if l.name, more, err = c.store(ctx, formatList(region, now)); err != nil {
			return err
		}
	}
	for _, n := range sent {
		more += n
	}
	c.done(region, l, more)
	return nil
}

func blocksIn(pieces []stored) (n int) {
	for _, p := range pieces {
		for _, r := range p.runs {
			n += r.count
		}
	}
	return n
}

// done records a region's block list, if it has one, and the bytes uploaded for it.
func (c *creation) done(region int, l list, sent int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if l.name != "" {
		c.made.lists[region] = l
	}
	c.made.Sent += uint64(sent)
}

// list reads and parses the block list of a region.
func (r *Repository) list(ctx context.Context, region int, name string) ([]stored, error) {
	text, err := r.piece(ctx, name)
	if err != nil {
		return nil, err
	}
	pieces, err := parseList(region, text)
	if err != nil {
		err = fmt.Errorf("%s %w: %w", pieceObject(name), ErrDamaged, err)
	}
	return pieces, err
}

var zeros [blockSize]byte

// piece reads the given blocks and stores the nonzero ones as one piece.
func (c *creation) piece(ctx context.Context, region int, spans []span) (made stored, sent int, err error) {
	n := blocksInSpans(spans)
	if err := c.work.wait(ctx, n*blockSize); err != nil {
		return made, 0, err
	}
	content := buffer.Take(n * blockSize)
	defer buffer.Give(content)
	if err := c.read(ctx, region, spans, content); err != nil {
		return made, 0, err
	}
	full := content[:0]
	for _, s := range spans {
		for i := range s.count {
			block := content[:blockSize]
			content = content[blockSize:]
			if !bytes.Equal(block, zeros[:]) {
				made.add(s.at+i, made.total)
				made.total++
				full = append(full, block...)
			}
		}
	}
	if made.total > 0 {
		made.name, sent, err = c.store(ctx, full)
	}
	if err == nil {
		c.work.did(n*blockSize, sent)
	}
	return made, sent, err
}

// store uploads content as a piece, and returns its name and the number of bytes uploaded. It skips the
// upload if the piece exists, unless it is known to be damaged or has the wrong size, as it can after a
// power failure. If an existing piece is due, store first downloads it to find damage.
func (c *creation) store(ctx context.Context, content []byte) (name string, sent int, err error) {
	name = c.r.key.name(content)
	data, err := c.r.seal(content)
	if err != nil {
		return "", 0, err
	}
	damaged, due := c.isDamaged(name) || c.records[name] != nil, c.due.has(name)
	if !damaged {
		found, err := c.r.backend.Stat(ctx, pieceObject(name))
		exists := err == nil && found.Size == int64(len(data))
		if exists && due {
			err = c.verifyStored(ctx, name, len(content))
		}
		switch {
		case err != nil && !isDamage(err):
			return "", 0, err
		case exists && err == nil:
			return name, 0, nil
		case exists:
			c.r.log.Warn("replacing a corrupt file of an earlier backup", "volume", c.made.Volume, "err", err)
		}
	}
	if err := c.r.backend.Put(ctx, pieceObject(name), data); err != nil {
		return "", 0, err
	}
	if due || damaged {
		c.work.findings().setIntact(name)
	}
	if damaged {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.repaired[name] = true
	}
	return name, len(data), nil
}

// read fills content with the given blocks of a region. Blocks past the end of the volume are zeros.
func (c *creation) read(ctx context.Context, region int, spans []span, content []byte) error {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(readsAtOnce)
	for _, s := range spans {
		off := int64(region)*regionSize + int64(s.at)*blockSize
		to := content[:s.count*blockSize]
		content = content[len(to):]
		group.Go(func() error {
			part := to[:max(min(int64(len(to)), int64(c.made.Size)-off), 0)]
			clear(to[len(part):])
			if len(part) == 0 {
				return nil
			}
			data, err := c.from.Read(ctx, off, int64(len(part)))
			if err != nil {
				return err
			}
			copy(part, data)
			buffer.Give(data)
			return nil
		})
	}
	return group.Wait()
}
