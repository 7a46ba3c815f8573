package backup

import (
	"context"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"
)

// metadata is the top-level folder of the copies of clusters' metadata. Earlier versions never look into it.
const metadata = "metadata"

// maxMetadata is the size of the largest copy, in bytes. It leaves room for the overhead of encryption.
const maxMetadata = maxContent - 1<<20

// Metadata identifies a copy of a cluster's metadata.
type Metadata struct {
	Cluster string // UUID
	Time    time.Time
	Size    int64 // as stored, in bytes

	writer string // see Repository.writer
}

func (m Metadata) object() string {
	return path.Join(metadata, m.Cluster, m.Time.UTC().Format(objectLayout)+"."+m.writer)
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
	if len(content) > maxMetadata {
		return fmt.Errorf("it has %d MiB, and the limit is %d: save it with localsnap cluster backup", len(content)>>20, maxMetadata>>20)
	}
	return r.put(ctx, Metadata{Cluster: j.Cluster, Time: t, writer: r.writer(j.Name)}.object(), content)
}

// ListMetadata returns the copies of all clusters, oldest first.
func (r *Repository) ListMetadata(ctx context.Context) (all []Metadata, err error) {
	found, err := r.backend.List(ctx, metadata)
	if err != nil {
		return nil, err
	}
	for _, o := range found {
		suffix := path.Ext(o.Name)
		t, err := time.Parse(objectLayout, strings.TrimSuffix(path.Base(o.Name), suffix))
		m := Metadata{Cluster: path.Base(path.Dir(o.Name)), Time: t, Size: o.Size, writer: strings.TrimPrefix(suffix, ".")}
		if err == nil && uuid.Validate(m.Cluster) == nil && isFolder(m.writer) && m.object() == o.Name {
			all = append(all, m)
		}
	}
	slices.SortFunc(all, func(a, b Metadata) int { return a.Time.Compare(b.Time) })
	return all, nil
}

// GetMetadata returns the content of a copy that ListMetadata has found.
func (r *Repository) GetMetadata(ctx context.Context, m Metadata) ([]byte, error) {
	return r.get(ctx, m.object())
}

// PruneMetadata applies a retention policy to a job's copies. It keeps the latest, and those dated in the future.
func (r *Repository) PruneMetadata(ctx context.Context, j Job, keep func(times []time.Time) []bool) error {
	all, err := r.ListMetadata(ctx)
	if err != nil {
		return err
	}
	var own []Metadata
	var times []time.Time
	for _, m := range slices.Backward(all) {
		if m.Cluster == j.Cluster && (m.writer == r.writer(j.Name) || j.Adopt == "/") && !m.Time.After(time.Now()) {
			own, times = append(own, m), append(times, m.Time)
		}
	}
	for i, kept := range keep(times) {
		if kept || i == 0 {
			continue
		}
		if err := r.backend.Delete(ctx, own[i].object()); err != nil {
			return err
		}
	}
	return nil
}
