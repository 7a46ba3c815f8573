package runner

import (
	"bytes"
	"compress/gzip"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/cmd/internal/backup/allowlist"
	"github.com/localsnap/localsnap/cmd/internal/backup/metafile"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/mutants"
)

var nightly = backup.Job{Cluster: "00000000-0000-0000-0000-00000000000a", Name: "nightly"}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// editedCopy returns a compressed backup of a state in which a text was replaced before it was sealed.
func editedCopy(t *testing.T, format uint64, old, new string) []byte {
	state, err := fsm.Open(filepath.Join(t.TempDir(), "state"))
	must(t, err)
	state.Apply([]fsm.LogEntry{
		{Index: 1, Data: fsm.Encode(fsm.Upgrade{Format: format}, fsm.Format)},
		{Index: 2, Data: fsm.Encode(fsm.CreateVolume{User: "ann", Path: "/db", Size: 1 << 30}, fsm.Format)},
	})
	var plain, compressed bytes.Buffer
	_, err = state.WriteTo(&plain)
	must(t, errors.Join(err, state.Close()))

	if !bytes.Contains(plain.Bytes(), []byte(old)) {
		t.Fatalf("the state does not contain %q", old)
	}
	content := bytes.ReplaceAll(plain.Bytes(), []byte(old), []byte(new))
	hash := sha256.Sum256(content)
	w := gzip.NewWriter(&compressed)
	_, err = w.Write(slices.Concat(content, []byte("lsnpseal"), hash[:]))
	must(t, errors.Join(err, w.Close()))
	return compressed.Bytes()
}

// sampleCopies returns one copy of each kind, by the letter that stands for it in the tests.
func sampleCopies(t *testing.T) map[rune][]byte {
	format := func(n uint64) string { return string(binary.BigEndian.AppendUint64([]byte("format"), n)) }
	return map[rune][]byte{
		'g': editedCopy(t, fsm.Format, "", ""),                   // good
		'o': editedCopy(t, 10, "", ""),                           // good, from an older server
		'd': editedCopy(t, fsm.Format, "\x03/db", "\x03/dc"),     // damaged
		'i': editedCopy(t, 10, `"/db"`, `"/dc"`),                 // without checksums, and violates an invariant
		't': editedCopy(t, fsm.Format, "", "")[:100],             // truncated
		'n': editedCopy(t, 10, format(10), format(fsm.Format+1)), // from a newer server
	}
}

// taskWith returns a task whose repository has the given copies, oldest first.
func taskWith(t *testing.T, samples map[rune][]byte, kinds string) *task {
	allowed := allowlist.Entry{Location: t.TempDir()}
	repository, err := allowed.Open(t.Context(), allowlist.OpenOptions{Create: true})
	must(t, err)
	t.Cleanup(repository.Close)
	for i, kind := range kinds {
		must(t, repository.PutMetadata(t.Context(), nightly, time.Unix(int64(i), 0), samples[kind]))
	}

	r := &Runner{Log: slog.New(slog.DiscardHandler)}
	task := r.newTask(client.ClaimReply{Run: &client.BackupRun{Job: nightly.Name}, Plan: client.BackupPlan{Directory: "/"}}, allowed)
	task.repository = repository
	return task
}

// The cluster has no volumes, so the catalog shows that their backup has run.
func TestRunSavesNoBadMetadata(t *testing.T) {
	t.Parallel()
	samples := sampleCopies(t)
	for kind, want := range map[rune]int{'g': 1, 'o': 1, 'n': 1, 'd': 0, 'i': 0, 't': 0} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.FormValue("Action") == "GetBackupPart" { // only older servers return a copy that they have not verified
				w.WriteHeader(http.StatusBadRequest)
				json.NewEncoder(w).Encode(client.Reply{Code: client.BadRequest, Message: client.BadRequest.Message()})
				return
			}
			json.NewEncoder(w).Encode(map[string]any{"Code": "0", "Message": "ok", "Cluster": nightly.Cluster, "Pools": []client.Pool{{}}, "File": samples[kind]})
		}))
		defer server.Close()
		task := taskWith(t, samples, "")
		task.cluster.API = client.New(server.URL)

		failure := task.backUp(t.Context())
		saved, err := task.repository.ListMetadata(t.Context())
		must(t, err)
		if len(saved) != want || (failure == nil) != (want == 1) {
			t.Errorf("%c: %d copies were saved, want %d; the run returned %v", kind, len(saved), want, failure)
		}
		if catalogs, _ := filepath.Glob(task.allowed.Location + "/catalog*/*"); len(catalogs) == 0 {
			t.Errorf("%c: the volumes were not backed up: %v", kind, failure)
		}
	}
}

func keepTwo(times []time.Time) (kept []bool) {
	for i := range times {
		kept = append(kept, i < 2)
	}
	return kept
}

// remaining returns kinds with a dash for each copy that is gone.
func remaining(t *testing.T, task *task, kinds string) string {
	all, err := task.repository.ListMetadata(t.Context())
	must(t, err)
	left := bytes.Repeat([]byte("-"), len(kinds))
	for _, m := range all {
		left[m.Time.Unix()] = kinds[m.Time.Unix()]
	}
	return string(left)
}

func TestBadMetadataDisplacesNoGoodCopy(t *testing.T) {
	t.Parallel()
	samples := sampleCopies(t)
	for kinds, want := range map[string]string{
		"oogg": "--gg", "gggd": "-ggd", "ooit": "ooit", "ddgg": "--gg", "gddg": "g-dg",
		"dddd": "dddd", "gddd": "gddd", "ggnnn": "ggnnn", "ndg": "ndg",
	} {
		task := taskWith(t, samples, kinds)
		must(t, task.pruneMetadata(t.Context(), nightly, keepTwo))
		if got := remaining(t, task, kinds); got != want {
			t.Errorf("pruning %s leaves %s, want %s", kinds, got, want)
		}
		if reported := len(task.done) > 0; reported != strings.ContainsAny(want, "ditn") {
			t.Errorf("pruning %s reports %q", kinds, task.done)
		}
	}
}

func TestInterruptedPruneKeepsGoodMetadata(t *testing.T) {
	t.Parallel()
	const kinds = "ggdg"
	task := taskWith(t, sampleCopies(t), kinds)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	_ = task.repository.PruneVerifiedMetadata(ctx, nightly, keepTwo, func(m backup.Metadata) error {
		defer cancel()
		return task.repository.VerifyMetadata(ctx, m, metafile.Verify, task.work)
	})

	must(t, task.pruneMetadata(t.Context(), nightly, keepTwo))
	if got := remaining(t, task, kinds); got != "-gdg" {
		t.Errorf("pruning %s leaves %s", kinds, got)
	}
}

func TestVerifyNamesBadMetadata(t *testing.T) {
	t.Parallel()
	task := taskWith(t, sampleCopies(t), "goditn")
	found, err := metafile.VerifyAll(t.Context(), task.repository, task.work)
	if found != (metafile.Verified{Copies: 6, Damaged: 3}) || err == nil || strings.Count(err.Error(), nightly.Cluster) != 4 {
		t.Errorf("got %+v, %v", found, err)
	}
}

func TestMetadataMutants(t *testing.T) {
	const (
		saving, pruning = "TestRunSavesNoBadMetadata", "TestBadMetadataDisplacesNoGoodCopy"
		repository      = "../metadata.go"
	)
	mutants.Hunt{}.Catch(t, []mutants.Mutant{
		{Name: "saves a bad copy", File: "metadata.go", Old: "rejection != nil", New: "false", By: saving},
		{Name: "drops a newer format", File: "metadata.go", Old: "fsm.ErrNewerFormat)", New: "fsm.ErrUnsealed)", By: saving},
		{Name: "skips the volumes", File: "work.go", Old: "unsaved = t.saveMetadata(ctx, job)", New: "if err := t.saveMetadata(ctx, job); err != nil { return err }", By: saving},
		{Name: "ignores the invariants", File: "../../../../fsm/backup.go", Old: "f.Check()", New: "error(nil)", By: saving},
		{Name: "counts a bad copy", File: repository, Old: "verdicts[m] = verify(m)", New: "verdicts[m] = nil", By: pruning},
		{Name: "deletes without a successor", File: repository, Old: "!superseded", New: "false && superseded", By: pruning},
		{Name: "deletes an unchecked copy", File: repository, Old: "|| undecided", New: "|| false && undecided", By: pruning},
		{Name: "verify passes", File: "../metafile/verify.go", Old: "append(failures, err)", New: "append(failures, nil)", By: "TestVerifyNamesBadMetadata"},
	})
}
