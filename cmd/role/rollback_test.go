package role

import (
	"fmt"
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// scattered are places all over a volume: its first and last block, and some
// in chunks of several copysets between them.
func scattered(gib uint64) []uint64 {
	size := gib << 30
	places := []uint64{0, size - chunk.BlockSize}
	for i := range uint64(6) {
		at := size / 7 * (i + 1)
		places = append(places, at-at%chunk.BlockSize, at-at%chunk.Size)
	}
	return places
}

// A snapshot, a clone and a rollback touch no chunk: they are done while no
// chunkserver runs. BenchmarkGrowth measures that their time does not grow with the volume.
func TestNothingIsTouched(t *testing.T) {
	virtual(t, func(t *testing.T) {
		sizes := []uint64{1, 1024}
		v := startViews(t, append(scattered(1), scattered(1024)...)...)
		path := func(gib uint64) string { return fmt.Sprintf("/v%d", gib) }
		for _, gib := range sizes {
			v.create(path(gib), gib)
			v.write(path(gib), scattered(gib)...)
			v.snapshot(path(gib), "a")
			v.write(path(gib), scattered(gib)[:8]...)
			v.snapshot(path(gib), "b")
			v.write(path(gib), scattered(gib)[4:]...)
			v.detach(path(gib))
		}
		for i := range v.chunkservers {
			v.stop(&v.chunkservers[i])
		}
		for i := range 5 {
			for _, gib := range sizes {
				v.snapshot(path(gib), fmt.Sprint("s", i))
				v.clone(path(gib), "a", fmt.Sprint(path(gib), "-", i))
				v.rollback(path(gib), string("ab"[i%2]), i%3 == 0)
			}
		}
		for i := range v.chunkservers {
			v.startChunkserver(i)
		}
		v.compare()
	})
}

// A volume is rolled back to older and newer snapshots, with clones created and flattened in
// between. Every view must keep its contents.
func TestRollbacks(t *testing.T) {
	virtual(t, func(t *testing.T) {
		const gib = 1024
		places := scattered(gib)
		v := startViews(t, places...)
		v.create("/v", gib)
		v.write("/v", places[:6]...)
		v.snapshot("/v", "old")
		v.write("/v", places[3:9]...)
		v.discard("/v", 0, chunk.Size)
		v.snapshot("/v", "middle")
		v.clone("/v", "middle", "/before")
		v.write("/v", places[6:]...)
		v.snapshot("/v", "new")
		v.compare()

		// Who uses the volume is not to be surprised.
		_, err := v.users.Recover(v.ctx, client.RecoverRequest{User: "ann", File: "/v", Name: "old"})
		v.refused(err, client.Occupied)
		v.write("/v", places[0])
		v.compare()

		v.rollback("/v", "middle", false)
		v.compare()
		v.write("/v", places[1], places[7])
		v.snapshot("/v", "on-middle")
		v.rollback("/v", "old", true)
		v.compare()
		v.write("/v", places[2], places[8])
		v.snapshot("/v", "on-old")
		v.clone("/v", "on-old", "/after")
		v.write("/after", places[0], places[9])
		v.compare()
		v.flatten("/before")
		v.rollback("/v", "new", false) // newer than where it is
		v.compare()
		v.flattened("/before")
		v.compare()
		v.deleteSnapshot("/v", "middle") // on which a later one rests
		v.rollback("/v", "old", false)
		v.compare()
		v.gone("/v", "middle")
		v.compare()
		v.rollback("/v", "on-middle", true)
		v.compare()
		v.write("/v", places...)
		v.deleteSnapshot("/v", "old")
		v.deleteSnapshot("/v", "new")
		v.gone("/v", "old")
		v.gone("/v", "new")
		v.compare()

		// A clone that is being flattened can't be rolled back.
		v.snapshot("/after", "s")
		v.write("/after", places[1])
		v.detach("/after")
		for i := range v.chunkservers {
			v.stop(&v.chunkservers[i]) // so that flattening takes its time
		}
		v.flatten("/after")
		_, err = v.users.Recover(v.ctx, client.RecoverRequest{User: "ann", File: "/after", Name: "s"})
		v.refused(err, client.Occupied)
		for i := range v.chunkservers {
			v.startChunkserver(i)
		}
		v.flattened("/after")
		v.rollback("/after", "s", false)
		v.compare()
		v.deleteSnapshot("/v", "on-old")
		v.deleteSnapshot("/v", "on-middle")
		v.deleteSnapshot("/after", "s")
		v.gone("/v", "on-old")
		v.gone("/v", "on-middle")
		v.gone("/after", "s")
		v.compare()
		for _, path := range []string{"/v", "/before", "/after"} {
			v.delete(path)
		}
		v.purgeTrash()
		v.await("the space to come back", func() bool { return v.blocks() == 0 })
	})
}
