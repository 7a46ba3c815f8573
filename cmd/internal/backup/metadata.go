package backup

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"
)

// metadata is the top-level folder of the copies of clusters' metadata. Earlier versions never look into it.
const metadata = "metadata"

// maxMetadata is the size of the largest copy in one object, in bytes. It leaves room for the overhead of encryption.
const maxMetadata = maxContent - 1<<20

// Metadata identifies a copy of a cluster's metadata.
type Metadata struct {
	Cluster string // UUID
	Time    time.Time
	Size    int64 // as stored, in bytes

	writer  string // see Repository.writer
	inParts bool   // see metadataparts.go
}

// stem is the name of a small copy's object. The names of a large copy's objects begin with it.
func (m Metadata) stem() string {
	return path.Join(metadata, m.Cluster, m.Time.UTC().Format(objectLayout)+"."+m.writer)
}

// object returns the name of the object whose existence makes the copy count.
func (m Metadata) object() string {
	if m.inParts {
		return m.stem() + indexSuffix
	}
	return m.stem()
}

// parseStem is the inverse of stem.
func parseStem(name string) (m Metadata, ok bool) {
	suffix := path.Ext(name)
	t, err := time.Parse(objectLayout, strings.TrimSuffix(path.Base(name), suffix))
	m = Metadata{Cluster: path.Base(path.Dir(name)), Time: t, writer: strings.TrimPrefix(suffix, ".")}
	return m, err == nil && uuid.Validate(m.Cluster) == nil && isFolder(m.writer) && m.stem() == name
}

// writer returns the suffix by which a job recognizes its copies.
func (r *Repository) writer(job string) string {
	return r.key.name([]byte("job " + job))[:folderLength]
}

// PutMetadata stores a compressed copy of the metadata of a job's cluster.
func (r *Repository) PutMetadata(ctx context.Context, j Job, t time.Time, content []byte) error {
	if err := uuid.Validate(j.Cluster); err != nil {
		return fmt.Errorf("cluster ID %q: %w", j.Cluster, err)
	}

	m := Metadata{Cluster: j.Cluster, Time: t, writer: r.writer(j.Name)}
	if len(content) > maxMetadata {
		_ = r.pruneOrphanedParts(ctx, j) // they may take the room that this copy needs; the next prune reports a failure
		return r.putParts(ctx, m, content, metadataPartSize)
	}
	return r.put(ctx, m.object(), content)
}

// ListMetadata returns the copies of all clusters, oldest first.
func (r *Repository) ListMetadata(ctx context.Context) (all []Metadata, err error) {
	found, err := r.backend.List(ctx, metadata)
	if err != nil {
		return nil, err
	}

	partSizes := make(map[string]int64) // by the stem of their copy
	for _, o := range found {
		if of, isPart := parsePart(o.Name); isPart {
			partSizes[of.stem()] += o.Size
		}
	}

	for _, o := range found {
		stem, isIndex := strings.CutSuffix(o.Name, indexSuffix)
		m, isCopy := parseStem(stem)
		if !isCopy {
			continue
		}

		m.Size, m.inParts = o.Size, isIndex
		if isIndex {
			m.Size += partSizes[stem]
		}
		all = append(all, m)
	}
	slices.SortFunc(all, func(a, b Metadata) int { return a.Time.Compare(b.Time) })
	return all, nil
}

// GetMetadata returns the content of a copy that ListMetadata has found.
func (r *Repository) GetMetadata(ctx context.Context, m Metadata) ([]byte, error) {
	return r.readMetadata(ctx, m, r.get)
}

// readMetadata returns the content of a copy. It reads the copy's own object with get.
func (r *Repository) readMetadata(ctx context.Context, m Metadata, get func(context.Context, string) ([]byte, error)) ([]byte, error) {
	content, err := get(ctx, m.object())
	if err != nil || !m.inParts {
		return content, err
	}
	return r.getParts(ctx, m, content)
}

// A MetadataCheck verifies the content of a copy. It returns [ErrDamaged] if the copy is corrupt, and another error
// if it cannot tell.
type MetadataCheck func(content []byte) error

// VerifyMetadata reads and checks a copy. Like a piece, a copy counts as damaged only after a second read.
func (r *Repository) VerifyMetadata(ctx context.Context, m Metadata, check MetadataCheck, w *Work) error {
	attempt := func() error {
		if err := w.wait(ctx, int(m.Size)); err != nil {
			return err
		}
		content, err := r.readMetadata(ctx, m, r.getConfirmed)
		if err != nil {
			return err
		}
		if err := check(content); err != nil {
			return fmt.Errorf("%s: %w", m.object(), err)
		}
		return nil
	}

	w.plan(int(m.Size))
	defer w.did(int(m.Size), 0)
	err := attempt()
	if errors.Is(err, ErrDamaged) {
		return attempt()
	}
	return err
}

// PruneVerifiedMetadata applies a retention policy to a job's copies. It keeps the latest, those dated in the future,
// and those that the job's minimum retains.
//
// A copy counts toward the policy only if verify accepts it, so an older copy stays in place of a bad one. A bad copy
// stays at least as long as it would if it were good, and until there is a newer good one.
func (r *Repository) PruneVerifiedMetadata(ctx context.Context, j Job, keep func(times []time.Time) []bool, verify func(Metadata) error) error {
	if err := r.pruneCopies(ctx, j, keep, verify); err != nil {
		return err
	}
	return r.pruneOrphanedParts(ctx, j)
}

func (r *Repository) pruneCopies(ctx context.Context, j Job, keep func(times []time.Time) []bool, verify func(Metadata) error) error {
	own, err := r.metadataOf(ctx, j)
	if err != nil {
		return err
	}
	current := keptMetadata(own, keep)
	if j.Minimum != nil {
		current = append(current, keptMetadata(own, func(times []time.Time) []bool { return j.retains(times, time.Now()) })...)
	}
	if !slices.ContainsFunc(own, func(m Metadata) bool { return !slices.Contains(current, m) }) {
		return nil
	}

	good, verdicts := keptAndVerified(own, keep, verify)
	for _, m := range own {
		needed := slices.Contains(current, m) || slices.Contains(good, m)
		superseded := len(good) > 0 && !good[0].Time.Before(m.Time)
		undecided := verdicts[m] != nil && !errors.Is(verdicts[m], ErrDamaged)
		if needed || !superseded || undecided {
			continue
		}
		if err := r.deleteMetadata(ctx, m); err != nil {
			return err
		}
	}
	return nil
}

// metadataOf returns the copies that a job may prune, newest first.
func (r *Repository) metadataOf(ctx context.Context, j Job) (own []Metadata, err error) {
	all, err := r.ListMetadata(ctx)
	for _, m := range slices.Backward(all) {
		if r.mayPrune(j, m) {
			own = append(own, m)
		}
	}
	return own, err
}

// mayPrune reports whether a copy belongs to a job, and is not dated in the future.
func (r *Repository) mayPrune(j Job, m Metadata) bool {
	ownedByJob := m.writer == r.writer(j.Name) || j.Adopt == "/"
	inFuture := m.Time.After(time.Now())
	return m.Cluster == j.Cluster && ownedByJob && !inFuture
}

// keptMetadata returns the first of the copies, which is the newest, and those that a policy keeps.
func keptMetadata(copies []Metadata, keep func([]time.Time) []bool) (kept []Metadata) {
	var times []time.Time
	for _, m := range copies {
		times = append(times, m.Time)
	}
	for i, wanted := range keep(times) {
		if wanted || i == 0 {
			kept = append(kept, copies[i])
		}
	}
	return kept
}

// keptAndVerified is keptMetadata for the copies that verify accepts. It verifies only those that the policy
// selects, and returns the result for each of them.
func keptAndVerified(copies []Metadata, keep func([]time.Time) []bool, verify func(Metadata) error) ([]Metadata, map[Metadata]error) {
	verdicts := make(map[Metadata]error)
	bad := func(m Metadata) bool { return verdicts[m] != nil }
	for {
		kept := keptMetadata(copies, keep)
		for _, m := range kept {
			if _, known := verdicts[m]; !known {
				verdicts[m] = verify(m)
			}
		}
		if !slices.ContainsFunc(kept, bad) {
			return kept, verdicts
		}
		copies = slices.DeleteFunc(slices.Clone(copies), bad)
	}
}
