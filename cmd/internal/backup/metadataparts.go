package backup

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/backup/place"
)

// A copy of the metadata that exceeds one object is stored in parts, with an index. The index is written last and
// deleted first, so a copy counts only while it is complete.
const (
	indexSuffix = ".index"
	partInfix   = ".part"

	metadataPartSize = 32 << 20
	// orphanAge is the age from which parts without an index are not expected to get one.
	orphanAge = 24 * time.Hour
	// discardTimeout bounds the removal of a failed copy's parts.
	discardTimeout = 10 * time.Second
)

// A partIndex is the content of an index, in JSON.
type partIndex struct {
	Parts  int
	SHA256 string // of the joined parts
}

func (m Metadata) part(number int) string { return m.stem() + partInfix + strconv.Itoa(number) }

// parsePart returns the copy to which a part belongs.
func parsePart(name string) (of Metadata, ok bool) {
	suffix := path.Ext(name)
	number, err := strconv.Atoi(strings.TrimPrefix(suffix, partInfix))
	of, ok = parseStem(strings.TrimSuffix(name, suffix))
	of.inParts = true
	return of, ok && err == nil && of.part(number) == name
}

func hexDigest(content []byte) string {
	sum := sha256.Sum256(content)
	return hex.EncodeToString(sum[:])
}

// putParts stores a copy in parts. It keeps them after a failure only if it has sent the index, which may still arrive.
func (r *Repository) putParts(ctx context.Context, m Metadata, content []byte, partSize int) error {
	m.inParts = true
	index := partIndex{SHA256: hexDigest(content)}
	for part := range slices.Chunk(content, partSize) {
		if err := r.put(ctx, m.part(index.Parts), part); err != nil {
			r.discardParts(ctx, m, index.Parts)
			return err
		}
		index.Parts++
	}

	encoded, err := json.Marshal(index)
	if err != nil {
		return err
	}
	return r.put(ctx, m.object(), encoded)
}

// discardParts deletes the parts of a failed copy up to last, so that they leave room for the next one. Whatever it
// cannot delete becomes an orphan.
func (r *Repository) discardParts(ctx context.Context, m Metadata, last int) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), discardTimeout)
	defer cancel()
	for number := range last + 1 {
		_ = r.backend.Delete(ctx, m.part(number)) // the caller reports the first failure
	}
}

// getParts joins the parts that an index lists.
func (r *Repository) getParts(ctx context.Context, m Metadata, encodedIndex []byte) (content []byte, err error) {
	var index partIndex
	if err := json.Unmarshal(encodedIndex, &index); err != nil {
		return nil, fmt.Errorf("%s %w: %v", m.object(), ErrDamaged, err)
	}

	for number := range index.Parts {
		part, err := r.getConfirmed(ctx, m.part(number))
		if errors.Is(err, place.ErrNotExist) {
			return nil, r.explainMissingPart(ctx, m, number)
		}
		if err != nil {
			return nil, err
		}
		content = append(content, part...)
	}

	if hexDigest(content) != index.SHA256 {
		return nil, fmt.Errorf("%s %w: its parts do not match its checksum", m.object(), ErrDamaged)
	}
	return content, nil
}

// explainMissingPart returns place.ErrNotExist if a job has pruned the copy meanwhile, and otherwise ErrDamaged.
func (r *Repository) explainMissingPart(ctx context.Context, m Metadata, number int) error {
	if _, err := r.getConfirmed(ctx, m.object()); err != nil {
		return err
	}
	return fmt.Errorf("%s %w: %s is missing", m.object(), ErrDamaged, m.part(number))
}

// deleteMetadata deletes a copy, with its parts.
func (r *Repository) deleteMetadata(ctx context.Context, m Metadata) error {
	if err := r.backend.Delete(ctx, m.object()); err != nil || !m.inParts {
		return err
	}
	return r.deleteParts(ctx, m.Cluster, func(of Metadata) (bool, error) { return of.stem() == m.stem(), nil })
}

// pruneOrphanedParts deletes the parts that an interrupted run of a job has left.
func (r *Repository) pruneOrphanedParts(ctx context.Context, j Job) error {
	own, err := r.metadataOf(ctx, j)
	if err != nil {
		return err
	}

	return r.deleteParts(ctx, j.Cluster, func(of Metadata) (bool, error) {
		recent := time.Since(of.Time) <= orphanAge
		listed := slices.ContainsFunc(own, func(m Metadata) bool { return m.object() == of.object() })
		if !r.mayPrune(j, of) || recent || listed {
			return false, nil
		}

		_, err := r.backend.Get(ctx, of.object()) // a listing may have omitted the index
		if errors.Is(err, place.ErrNotExist) {
			return true, nil
		}
		return false, err
	})
}

// deleteParts deletes the parts of those of a cluster's copies that doomed selects.
func (r *Repository) deleteParts(ctx context.Context, cluster string, doomed func(of Metadata) (bool, error)) error {
	found, err := r.backend.List(ctx, path.Join(metadata, cluster))
	if err != nil {
		return err
	}

	for _, o := range found {
		of, isPart := parsePart(o.Name)
		if !isPart {
			continue
		}

		selected, err := doomed(of)
		if err == nil && selected {
			err = r.backend.Delete(ctx, o.Name)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
