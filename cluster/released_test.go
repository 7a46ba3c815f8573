package cluster

import (
	"bytes"
	"io"
	"os/exec"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/cluster/internal/raftlog"
	"github.com/localsnap/localsnap/cluster/internal/snapstore"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// The archives of a server's files, as releases wrote them.
const (
	// Version 0.8.0 wrote a Raft log and a snapshot, with their checksums.
	withChecksums = "testdata/a2dcd794.tar.gz"
	// Version 0.12.0 wrote a Raft log, and was killed. The entries from 13 on are only in its journal.
	withJournal = "testdata/8bdc0088.tar.gz"
)

func releasedFiles(t *testing.T, archive string) Config {
	t.Helper()
	dir := t.TempDir()
	if out, err := exec.Command("tar", "-xzf", archive, "-C", dir).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return Config{Dir: dir}
}

func TestReleasedRaftLog(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	for _, archive := range []string{withChecksums, withJournal} {
		t.Run(archive, func(t *testing.T) {
			path := logPath(releasedFiles(t, archive))
			checkReleasedLog(t, path)
			checkReleasedLog(t, path) // after this version has closed it
		})
	}
}

func checkReleasedLog(t *testing.T, path string) {
	log, err := raftlog.Open(path)
	check(t, err)
	defer log.Close()

	if term, err := log.GetUint64([]byte("CurrentTerm")); term != 3 || err != nil {
		t.Errorf("the term is %d, %v, want 3", term, err)
	}
	for index := 6; index <= 20; index++ {
		var entry raft.Log
		check(t, log.GetLog(uint64(index), &entry))
		if want := bytes.Repeat([]byte{byte(index)}, 500*index); !bytes.Equal(entry.Data, want) {
			t.Errorf("entry %d has wrong data", index)
		}
	}
}

func TestReleasedRaftSnapshot(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	acceptAny := func(state io.Reader) error {
		_, err := io.Copy(io.Discard, state)
		return err
	}
	snapshots, err := snapstore.Open(snapshotsPath(releasedFiles(t, withChecksums)), acceptAny)
	check(t, err)
	all, err := snapshots.List()
	if err != nil || len(all) != 1 {
		t.Fatalf("List = %v, %v, want one snapshot", all, err)
	}

	meta, content, err := snapshots.Open(all[0].ID)
	check(t, err)
	defer content.Close()
	state, err := io.ReadAll(content)
	check(t, err)
	if meta.Index != 5 || string(state) != "state" {
		t.Errorf("the snapshot %+v holds %q", meta, state)
	}
}
