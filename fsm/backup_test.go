package fsm

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// Format 12 keeps the whole text of a refusal, so its receipts are the largest.
func TestCompactBackupIgnoresRequests(t *testing.T) {
	t.Parallel()
	for _, format := range []uint64{oldestFormat, 11, 12, Format} {
		f := open(t)
		do(t, f, Upgrade{Format: format}, CreateVolume{User: "ann", Path: "/a", Size: gib})
		want, before := dump(f), compactBackup(f)

		var requests []Command
		for i := range 500 {
			requests = append(requests, once("ann", fmt.Sprint(i), ReleaseSnapshot{User: "ann", Path: "/a", Name: "s", Owner: strings.Repeat("x", 20_000)}))
		}
		applyAll(f, requests...)
		after := compactBackup(f)
		if len(after) > 2*len(before) || bytes.Contains(after, []byte("xxxx")) {
			t.Errorf("format %d: the backup has grown from %d to %d bytes, or contains a receipt", format, len(before), len(after))
		}

		must(CheckBackup(bytes.NewReader(after), func(s *State) error {
			got := contents(s)
			maps.DeleteFunc(got, func(key, _ string) bool { return key == bucketMeta+" "+clientReceipts.metaWeight })
			if diff := cmp.Diff(want, got); diff != "" {
				t.Errorf("format %d (-state +backup):\n%s", format, diff)
			}
			return nil
		}))
	}
}

func compactBackup(f *FSM) []byte {
	var file bytes.Buffer
	must(f.CompactBackupContext(context.Background(), &file))
	return file.Bytes()
}

// The copy takes several transactions for a bucket of this size.
func TestCompactBackupOfALargeState(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	f := open(t)
	commands := []Command{Upgrade{Format: Format}}
	for i := range 2 * compactBatch / 500 {
		commands = append(commands, CreateDir{User: strings.Repeat("u", 250), Path: fmt.Sprintf("/%0250d", i)})
	}
	for len(commands) > 0 { // bbolt is slow in large transactions
		n := min(500, len(commands))
		applyAll(f, commands[:n]...)
		commands = commands[n:]
	}

	must(CheckBackup(bytes.NewReader(compactBackup(f)), func(s *State) error {
		if s.digest() != digestOf(f) {
			t.Error("the backup differs from the state")
		}
		return nil
	}))
}
