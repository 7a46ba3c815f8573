package store

import (
	"bufio"
	"bytes"
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// victimDir names the directory that a process writes to until it is killed.
const victimDir = "LOCALSNAP_TEST_VICTIM_DIR"

var killCount = flag.Int("kills", 4, "number of kills in TestKilledProcess")

// A process is killed repeatedly while it writes at full speed, and sometimes during recovery. The
// next one finds every acknowledged write and continues.
func TestKilledProcess(t *testing.T) {
	if dir := os.Getenv(victimDir); dir != "" {
		writeUntilKilled(t, dir)
		return
	}
	t.Parallel()
	rng := seeded(t)
	dir := t.TempDir()
	kills := weight(*killCount, min(*killCount, 3))
	for round := range kills {
		acked := killVictim(t, dir, rng.IntN(10)*rng.IntN(weight(150, 8)))
		s := mustOpen(t, dir, victimOptions)
		last := lastOf(s, 0).Last
		if last < acked {
			t.Fatalf("round %d: %d was acknowledged, the history ends at %d", round, acked, last)
		}
		checkVictim(t, &client{Store: s}, last)
		must(t, s.Check(context.Background(), func(f Finding) { t.Error(f) }))
		must(t, s.Close())
		if t.Failed() {
			t.Fatalf("in round %d, after %d operations", round, last)
		}
	}
}

// checkVictim compares the head and some snapshots with the expected result of the operations
// up to last, and flattened clones with their parents.
func checkVictim(t *testing.T, c *client, last chunk.LSN) {
	t.Helper()
	want := make(map[int][]byte)
	check := func(v *chunk.View) {
		t.Helper()
		for block, content := range want {
			if got := c.mustRead(t, v, 0, block, 1); !bytes.Equal(got, content) {
				t.Errorf("block %d of %v holds %d, want %d", block, v.Lineage(), stampOf(got), stampOf(content))
			}
		}
	}
	for lsn := chunk.LSN(1); lsn <= last; lsn++ {
		op := victimOp(lsn)
		if op.Ref != ref10 {
			continue
		}
		first, n := blocks(op.Off, op.Len)
		for i := range n {
			want[first+i] = filled(1, 0)
			if op.Kind == chunk.OpWrite {
				want[first+i] = blockOf(op.Data, i)
			}
		}
		if seq := op.Token.Seq; lsn%victimSnapshot == victimSnapshot-1 && seq%4 == 0 {
			check(chunk.NewView(1, chunk.NewLineage().Freeze(seq), nil))
		}
	}
	check(head(1))
	for n := uint64(1); n <= uint64(last)/victimSnapshot; n++ {
		end := chunk.LSN(n * victimSnapshot)
		if last < end+flattened || last >= end+2*victimSnapshot+flattened {
			continue // not flat yet, or purged
		}
		for block := 0; block < 1000; block += 50 {
			if !bytes.Equal(c.mustRead(t, head(victimClone(n)), 0, block, 50), c.mustRead(t, victimParent(n), 0, block, 50)) {
				t.Errorf("clone %d differs from its parent at block %d", n, block)
			}
		}
	}
}

// victimOptions make segments and checkpoints change often.
var victimOptions = Options{SegmentBytes: 512 << 10, CheckpointBytes: 1 << 20, ReserveBytes: 1, CacheBytes: 1 << 20}

// victimSnapshot is the number of operations from one snapshot to the next.
const victimSnapshot = 250

// victimOp returns the victim's operation at lsn: usually a block write, sometimes a full part
// or a discard. The victim also flattens a clone of each snapshot and later deletes it.
func victimOp(lsn chunk.LSN) chunk.Op {
	seq := 1 + chunk.Seq(lsn)/victimSnapshot
	n, step := uint64(lsn/victimSnapshot), uint32(lsn%victimSnapshot)
	if n > 0 && step < flattened {
		frozen := chunk.NewView(victimClone(n), chunk.NewLineage().Freeze(1), victimParent(n))
		return chunk.Op{
			Kind: chunk.OpFlatten, Ref: chunk.Ref{Volume: victimClone(n)}, Views: []*chunk.View{frozen},
			Off: step * chunk.MaxOp, Len: chunk.MaxOp,
		}
	}
	if n > 2 && step == flattened {
		return chunk.Op{Kind: chunk.OpPurge, Ref: chunk.Ref{Volume: victimClone(n - 2)}, UpTo: chunk.MaxSeq}
	}
	block := int(uint64(lsn)*0x9e3779b97f4a7c15>>40) % 1000
	if lsn%19 == 0 {
		return writeOp(ref10, seq, block-block%chunk.PartBlocks, stamped(uint64(lsn), chunk.PartBlocks))
	}
	if lsn%17 == 0 {
		return zeroOp(ref10, seq, block, 1)
	}
	return writeOp(ref10, seq, block, stamped(uint64(lsn), 1))
}

// flattened is the number of operations after which the clone of a snapshot is flat.
const flattened = chunk.Size / chunk.MaxOp

func victimClone(n uint64) chunk.VolumeID { return chunk.VolumeID(1 + n) }

// victimParent is the n-th snapshot.
func victimParent(n uint64) *chunk.View {
	return chunk.NewView(1, chunk.NewLineage().Freeze(chunk.Seq(n)), nil)
}

// killVictim lets a process acknowledge n operations, kills it, and returns
// the last LSN that it has acknowledged.
func killVictim(t *testing.T, dir string, n int) chunk.LSN {
	t.Helper()
	cmd := exec.Command(os.Args[0], "-test.run=^TestKilledProcess$")
	cmd.Env = append(os.Environ(), victimDir+"="+dir)
	cmd.Stderr = os.Stderr
	out, err := cmd.StdoutPipe()
	must(t, err)
	must(t, cmd.Start())
	var acked chunk.LSN
	lines := bufio.NewScanner(out)
	for i := 0; lines.Scan(); i++ {
		lsn, err := strconv.ParseUint(lines.Text(), 10, 64)
		if err != nil {
			t.Errorf("the child process printed %q", lines.Text())
			break
		}
		acked = chunk.LSN(lsn)
		if i == n {
			must(t, cmd.Process.Kill())
		}
	}
	if cmd.Wait() == nil {
		t.Error("the victim exited before it was killed")
	}
	return acked
}

func writeUntilKilled(t *testing.T, dir string) {
	s, err := Open(dir, victimOptions)
	must(t, err)
	slots := make(chan struct{}, 16)
	for lsn := lastOf(s, 0).Last + 1; ; lsn++ {
		slots <- struct{}{}
		e := chunk.Entry{LSN: lsn, Commit: lsn - 1, Op: victimOp(lsn)}
		must(t, appendLent(s, e, func(err error) {
			must(t, err)
			fmt.Println(lsn)
			<-slots
		}))
	}
}
