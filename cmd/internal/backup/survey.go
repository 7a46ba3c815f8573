package backup

import (
	"context"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"maps"
	"path"
	"slices"
	"sync"

	"github.com/localsnap/localsnap/cmd/internal/backup/place"
)

// pieceSet is a compact set of piece names. It stores only the first 8 bytes of each, because a
// repository can have many millions. A collision can only make Prune keep an unreferenced piece.
type pieceSet struct {
	keys []uint64 // sorted and distinct after compact
}

func pieceKey(piece string) uint64 {
	var b [8]byte
	hex.Decode(b[:], []byte(piece[:16])) // cannot fail: names have passed isName
	return binary.BigEndian.Uint64(b[:])
}

// add inserts pieces. Backups share most of their pieces, so add removes duplicates before it
// grows the slice. The caller must call compact before has.
func (s *pieceSet) add(pieces []stored) {
	if len(s.keys)+len(pieces) > cap(s.keys) {
		s.compact()
		s.keys = slices.Grow(s.keys, len(s.keys)+len(pieces))
	}
	for _, p := range pieces {
		s.keys = append(s.keys, pieceKey(p.name))
	}
}

func (s *pieceSet) compact() {
	slices.Sort(s.keys)
	s.keys = slices.Compact(s.keys)
}

func (s *pieceSet) has(piece string) bool {
	_, ok := slices.BinarySearch(s.keys, pieceKey(piece))
	return ok
}

// listSet holds the distinct block lists of some backups. It maps the name of each to its region.
type listSet map[string]int

func listsOf(all ...Backup) listSet {
	s := make(listSet)
	s.add(all...)
	return s
}

func (s listSet) add(all ...Backup) {
	for _, b := range all {
		for region, l := range b.lists {
			s[l.name] = region
		}
	}
}

// addReferences adds some block lists and their data pieces to set. It returns the block lists that
// are corrupt or missing; if there are any, the set is incomplete.
func (r *Repository) addReferences(ctx context.Context, set *pieceSet, all listSet) (unreadable map[string]error, err error) {
	unreadable = make(map[string]error)
	err = r.eachList(ctx, all, func(list string, pieces []stored, err error) {
		if err != nil {
			unreadable[list] = err
		}
		set.add(append(pieces, stored{name: list}))
	})
	set.compact()
	return unreadable, err
}

// eachList reads some block lists, and calls visit with the content of each or with
// an error that satisfies isDamage. Lists are read concurrently, but the calls are serialized.
func (r *Repository) eachList(ctx context.Context, all listSet, visit func(list string, pieces []stored, err error)) error {
	var mu sync.Mutex
	return inParallel(ctx, slices.Collect(maps.Keys(all)), func(ctx context.Context, name string) error {
		pieces, err := r.list(ctx, all[name], name)
		if err != nil && !isDamage(err) {
			return err
		}
		mu.Lock()
		defer mu.Unlock()
		visit(name, pieces, err)
		return nil
	})
}

// shards are the 256 folders under pieces/.
var shards = func() (all []string) {
	for i := range 256 {
		all = append(all, fmt.Sprintf("%s/%02x", pieces, i))
	}
	return all
}()

// listShard returns the pieces in a shard, without stray files.
func (r *Repository) listShard(ctx context.Context, shard string) ([]place.Object, error) {
	found, err := r.backend.List(ctx, shard)
	return slices.DeleteFunc(found, func(o place.Object) bool {
		piece := path.Base(o.Name)
		return !isName(piece) || o.Name != pieceObject(piece)
	}), err
}

// eachPiece calls visit concurrently for the pieces in some shards, one shard at a time.
func (r *Repository) eachPiece(ctx context.Context, shards []string, visit func(ctx context.Context, piece string, size int64) error) error {
	for _, shard := range shards {
		found, err := r.listShard(ctx, shard)
		if err != nil {
			return err
		}
		err = inParallel(ctx, found, func(ctx context.Context, o place.Object) error { return visit(ctx, path.Base(o.Name), o.Size) })
		if err != nil {
			return err
		}
	}
	return nil
}

// inventory is the result of one listing of all pieces.
type inventory struct {
	present pieceSet // pieces that are not empty, as some file systems leave them after a power failure
	size    int64    // of the referenced pieces
	garbage []listed // unreferenced pieces
}

// listed is a piece in a listing. Its name is binary, because there can be millions.
type listed struct {
	hash [32]byte
	size int64
}

func (l listed) name() string { return hex.EncodeToString(l.hash[:]) }

// takeInventory lists all pieces.
func (r *Repository) takeInventory(ctx context.Context, referenced *pieceSet) (*inventory, error) {
	all := new(inventory)
	var mu sync.Mutex
	err := inParallel(ctx, shards, func(ctx context.Context, shard string) error {
		found, err := r.listShard(ctx, shard)
		mu.Lock()
		defer mu.Unlock()
		for _, o := range found {
			piece := path.Base(o.Name)
			if o.Size > 0 {
				all.present.keys = append(all.present.keys, pieceKey(piece))
			}
			if referenced.has(piece) {
				all.size += o.Size
				continue
			}
			l := listed{size: o.Size}
			hex.Decode(l.hash[:], []byte(piece)) // cannot fail: names have passed isName
			all.garbage = append(all.garbage, l)
		}
		return err
	})
	all.present.compact()
	return all, err
}

// survey holds the pieces that some backups reference, and the damage among them.
type survey struct {
	lists      listSet
	referenced pieceSet
	inventory  *inventory // nil if the pieces were not listed

	unreadable map[string]error    // block lists that are corrupt or missing
	damaged    map[string]bool     // pieces and block lists that are corrupt or missing
	byList     map[string][]string // the damaged names, by the block list that references them
}

// newSurvey reads the block lists of some backups. The caller completes the survey with assess.
func (r *Repository) newSurvey(ctx context.Context, all listSet) (s *survey, err error) {
	s = &survey{lists: all, damaged: make(map[string]bool)}
	if s.unreadable, err = r.addReferences(ctx, &s.referenced, all); err != nil {
		return nil, err
	}
	for list := range s.unreadable {
		s.damaged[list] = true
	}
	return s, nil
}

// survey finds the damage of some backups. It lists all pieces.
func (r *Repository) survey(ctx context.Context, all listSet, records damageRecords) (*survey, error) {
	s, err := r.newSurvey(ctx, all)
	if err != nil {
		return nil, err
	}
	if s.inventory, err = r.takeInventory(ctx, &s.referenced); err != nil {
		return nil, err
	}
	return s, r.assess(ctx, s, records)
}

// surveyWith is like survey, but uses an earlier inventory. If that is nil, it does not find missing
// pieces unless they have a damage record.
func (r *Repository) surveyWith(ctx context.Context, known *inventory, all listSet, records damageRecords) (*survey, error) {
	s, err := r.newSurvey(ctx, all)
	if err != nil {
		return nil, err
	}
	s.inventory = known
	return s, r.assess(ctx, s, records)
}

// missing reports whether the listing lacks a piece.
func (s *survey) missing(key uint64) bool {
	if s.inventory == nil {
		return false
	}
	_, present := slices.BinarySearch(s.inventory.present.keys, key)
	return !present
}

// assess completes a survey. Of the data pieces it reads only those that have a damage record, to see
// whether they are still damaged.
func (r *Repository) assess(ctx context.Context, s *survey, records damageRecords) error {
	var suspects []string
	for piece := range records {
		if s.referenced.has(piece) && !s.missing(pieceKey(piece)) {
			suspects = append(suspects, piece)
		}
	}
	var mu sync.Mutex
	err := inParallel(ctx, suspects, func(ctx context.Context, piece string) error {
		_, err := r.piece(ctx, piece)
		if !isDamage(err) {
			return err
		}
		mu.Lock()
		defer mu.Unlock()
		s.damaged[piece] = true
		return nil
	})
	if err != nil {
		return err
	}
	return r.locateDamage(ctx, s)
}

// intact reports whether the survey covers a piece and has found no damage in it.
func (s *survey) intact(piece string) bool { return s.referenced.has(piece) && !s.damaged[piece] }

// locateDamage adds the missing pieces to s.damaged and computes s.byList. This takes a second pass
// over the block lists, because s.referenced does not hold complete names.
func (r *Repository) locateDamage(ctx context.Context, s *survey) error {
	s.byList = make(map[string][]string)
	if len(s.damaged) == 0 && !slices.ContainsFunc(s.referenced.keys, s.missing) {
		return nil
	}
	return r.eachList(ctx, s.lists, func(list string, pieces []stored, err error) {
		if err != nil {
			s.damaged[list] = true
		}
		for _, p := range append(pieces, stored{name: list}) {
			if s.damaged[p.name] || s.referenced.has(p.name) && s.missing(pieceKey(p.name)) {
				s.damaged[p.name] = true
				s.byList[list] = append(s.byList[list], p.name)
			}
		}
	})
}

// damageOf returns the damaged pieces and block lists of one of the surveyed backups.
func (s *survey) damageOf(b Backup) (names []string) {
	for _, l := range b.lists {
		names = append(names, s.byList[l.name]...)
	}
	return names
}

// affects reports whether one of the surveyed backups is damaged.
func (s *survey) affects(b Backup) bool { return len(s.damageOf(b)) > 0 }
