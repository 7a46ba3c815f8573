package transfer

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/bytesize"
)

// A restore gives each flattened clone its own copy of the blocks that it shared, so it can need many times the space
// that the source used. It therefore states that space before it copies anything. It still begins if the space is
// short, because some volumes are better than none. Each volume then has its own check (space.go).

// A need is the space for the new volumes of one pool.
type need struct {
	volumes int
	bytes   uint64 // of one replica
}

// needs has the need of each pool.
type needs map[string]need

func (n needs) add(pool string, bytes uint64) {
	n[pool] = need{n[pool].volumes + 1, n[pool].bytes + bytes}
}

// stateNeeds passes the need and the free space of each pool to c.Note.
func (c *Cluster) stateNeeds(ctx context.Context, all needs) {
	if c.Note == nil || len(all) == 0 {
		return
	}
	found, _ := get(ctx, c, c.API.ListPools, client.ListPoolsRequest{}) // the need alone is useful too

	for _, pool := range slices.Sorted(maps.Keys(all)) {
		n := all[pool]
		text := fmt.Sprintf("restoring %s needs at least %s per replica in pool %s", english.Plural(n.volumes, "new volume", ""), bytesize.About(n.bytes), pool)
		if i := slices.IndexFunc(found.Pools, func(p client.Pool) bool { return p.Name == pool }); i >= 0 {
			text += describeFree(found.Pools[i].Free, n.bytes)
		}
		c.Note(text)
	}
}

func describeFree(free, needed uint64) string {
	if free < needed {
		return fmt.Sprintf(", which has only %s free: the volumes that do not fit will fail, so add drives and repeat the command", bytesize.About(free))
	}
	return fmt.Sprintf(", which has %s free", bytesize.About(free))
}

// announce states the space that the new volumes need, and announces the work for all volumes. It counts nothing for a
// clone that shares its parent's blocks again.
func (job *clusterRestore) announce(ctx context.Context) error {
	var mu sync.Mutex
	all, entries := make(needs), job.catalog.byID()
	err := each(ctx, [][]volumeEntry{job.catalog.Volumes}, func(ctx context.Context, v volumeEntry) error {
		var bytes uint64
		isNew := job.localPath(v.ID) == ""
		if isNew && entries[v.Parent] == nil {
			latest, _ := job.from.Latest(ctx, v.ID) // the volume's restore reports what is wrong
			bytes = latest.Data()
		}
		job.work.Expect(v.ID, bytes)

		mu.Lock()
		defer mu.Unlock()
		if isNew {
			all.add(job.pool(v.Pool), bytes)
		}
		return nil
	})
	if err != nil {
		return err
	}

	job.stateNeeds(ctx, all)
	return nil
}
