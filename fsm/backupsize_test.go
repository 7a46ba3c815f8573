package fsm

import (
	"bytes"
	"compress/gzip"
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/google/uuid"
)

var sizedVolumes = flag.Int("volumes", 2000, "the number of volumes whose backup TestBackupSize measures")

// With -v, the test prints the figures of the manual's limits.
func TestBackupSize(t *testing.T) {
	t.Parallel()
	f, volumes := open(t), *sizedVolumes
	random := rand.NewChaCha8([32]byte{byte(testSeed(t))})
	newID := func() uuid.UUID { return uuid.Must(uuid.NewRandomFromReader(random)) }
	now := func() uint64 { return 1.8e15 + random.Uint64()%1e13 }
	path := func(i int) string { return fmt.Sprint("/pvc-", uuid.NewSHA1(id(1), []byte(number(uint64(i))))) }
	user := func(i int) string { return []string{"ann", "ann", "ann", "bob"}[i%4] }
	do(t, f, Upgrade{Format: Format}, CreateDir{User: "eve", Path: "/eve"})

	var before uint64
	for _, step := range []struct {
		record  string
		command func(i int) Command
	}{
		{"volume", func(i int) Command { return CreateVolume{User: user(i), Time: now(), Path: path(i), Size: gib} }},
		{"snapshot", func(i int) Command {
			return CreateSnapshot{User: user(i), Time: now(), Path: path(i), Name: newID().String()[:20], UUID: newID()}
		}},
	} {
		var commands []Command
		for i := range volumes {
			commands = append(commands, step.command(i))
		}
		for batch := range slices.Chunk(commands, 200) {
			applyAll(f, batch...)
		}

		size := compressedBackupSize(f)
		t.Logf("a %s takes %d bytes", step.record, (size-before)/uint64(volumes))
		before = size
	}

	if each := before / uint64(2*volumes); each < 50 || each > 85 {
		t.Errorf("a record takes %d bytes on average, but the manual states about 70", each)
	}
}

func compressedBackupSize(f *FSM) uint64 {
	var compressed bytes.Buffer
	w, err := gzip.NewWriterLevel(&compressed, gzip.BestSpeed)
	must(err)
	must(f.CompactBackupContext(context.Background(), w))
	must(w.Close())
	return uint64(compressed.Len())
}
