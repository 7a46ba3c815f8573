package backup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/localsnap/localsnap/cmd/internal/backup/place"
)

// A listing can be empty or partial without an error, and Prune would then take the pieces of the omitted
// backups for garbage. The ledger records which manifests must exist, in objects that are read by name:
//
//	ledger/index        the folders of all volumes
//	ledger/VOLUME/page  the times of one volume's manifests
//	ledger/VOLUME/TIME  a receipt, which states that this manifest has not been deleted on purpose
//
// A new entry is written from the bottom up: manifest, receipt, page, index. So a process that is killed leaves
// no entry for an object that never existed. The next backup or prune enters the manifests that the ledger
// lacks, including those of versions before 0.8.0.
//
// A deletion is recorded by removing the receipt before the manifest. That needs neither a lock nor free
// space, so it works in a full repository. A manifest that is missing although it has a receipt has vanished.
//
// Backends have no conditional writes, so locks prevent lost updates. A page is written under the lock of its
// volume, and the index under a lock of its own. Prune's lock excludes both. audit.go has Prune's part, and lost.go that of restores.
const (
	ledger      = "ledger"
	ledgerIndex = ledger + "/index"
)

func pageObject(folder string) string { return path.Join(ledger, folder, "page") }

func receiptObject(manifest string) string { return ledger + strings.TrimPrefix(manifest, backups) }

// A stamp is the time in the name of a manifest, in Unix microseconds.
type stamp int64

func (s stamp) manifest(folder string) string {
	return path.Join(backups, folder, time.UnixMicro(int64(s)).UTC().Format(objectLayout))
}

// stamps is a sorted set.
type stamps []stamp

func (all stamps) has(s stamp) bool {
	_, found := slices.BinarySearch(all, s)
	return found
}

func (all stamps) with(more ...stamp) stamps {
	union := slices.Concat(all, more)
	slices.Sort(union)
	return slices.Compact(union)
}

func (all stamps) without(others stamps) stamps {
	return slices.DeleteFunc(slices.Clone(all), others.has)
}

// A manifestSet is a compact set of manifests, by folder.
type manifestSet map[string]stamps

// add inserts the manifest with this name, or that of a receipt. It ignores other names.
func (set manifestSet) add(object string) {
	t, ok := manifestTime(object)
	if !ok {
		return
	}

	folder, s := strings.Clone(folderOf(object)), stamp(t.UnixMicro())
	if i, found := slices.BinarySearch(set[folder], s); !found {
		set[folder] = slices.Insert(set[folder], i, s)
	}
}

// readLedgerObject returns the sorted content of the index or a page. Its errors are those of getConfirmed.
func readLedgerObject[E string | stamp](ctx context.Context, r *Repository, object string) ([]E, error) {
	text, err := r.getConfirmed(ctx, object)
	if err != nil {
		return nil, err
	}

	var content []E
	if err := json.Unmarshal(text, &content); err != nil {
		return nil, fmt.Errorf("%s %w: %w", object, ErrDamaged, err)
	}
	slices.Sort(content)
	return content, nil
}

func writeLedgerObject[E string | stamp](ctx context.Context, r *Repository, object string, content []E) error {
	text, err := json.Marshal(content)
	if err != nil {
		return err
	}
	if len(text) > maxContent { // no version could read it
		return fmt.Errorf("%s would exceed its limit of %d MiB: back up further volumes to another repository", object, maxContent>>20)
	}
	return r.put(ctx, object, text)
}

func (r *Repository) readPage(ctx context.Context, folder string) (stamps, error) {
	return readLedgerObject[stamp](ctx, r, pageObject(folder))
}

func (r *Repository) readIndex(ctx context.Context) ([]string, error) {
	folders, err := readLedgerObject[string](ctx, r, ledgerIndex)
	if slices.ContainsFunc(folders, func(name string) bool { return !isFolder(name) }) {
		return nil, fmt.Errorf("%s %w: it names an invalid folder", ledgerIndex, ErrDamaged)
	}
	return folders, err
}

// exists requests a small object by name. It does not use Stat, which cannot tell a proxy's 404 from the bucket's.
func (r *Repository) exists(ctx context.Context, object string) (bool, error) {
	_, err := r.backend.Get(ctx, object)
	if errors.Is(err, place.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}

// receiptText begins each receipt, because some tools do not copy empty files. The JSON of a [VolumeName] may follow.
const receiptText = "receipt\n"

// addReceipts writes the missing receipts of some listed manifests.
func (r *Repository) addReceipts(ctx context.Context, folder string, listed stamps) error {
	for _, s := range listed {
		if err := r.addReceipt(ctx, s.manifest(folder)); err != nil {
			return err
		}
	}
	return nil
}

func (r *Repository) addReceipt(ctx context.Context, manifest string) error {
	if found, err := r.exists(ctx, receiptObject(manifest)); found || err != nil {
		return err
	}
	if err := r.put(ctx, receiptObject(manifest), []byte(receiptText)); err != nil {
		return err
	}

	// The listing may be stale, or a user may have deleted the backup since.
	if found, err := r.exists(ctx, manifest); found || err != nil {
		return err
	}
	return r.backend.Delete(ctx, receiptObject(manifest))
}

// deleteManifest records the deletion of a manifest, and deletes it.
func (r *Repository) deleteManifest(ctx context.Context, manifest string) error {
	if err := r.backend.Delete(ctx, receiptObject(manifest)); err != nil {
		return err
	}
	return r.backend.Delete(ctx, manifest)
}

// enterListed enters a volume and its listed manifests in the ledger. The caller holds the volume's lock.
func (r *Repository) enterListed(ctx context.Context, folder string, listed []place.Object) error {
	page, err := r.openPage(ctx, folder)
	if err != nil {
		return err
	}

	found := make(manifestSet)
	for _, o := range listed {
		found.add(o.Name)
	}
	unknown := found[folder].without(page)
	if len(unknown) == 0 {
		return nil
	}

	if err := r.addReceipts(ctx, folder, unknown); err != nil {
		return err
	}
	return writeLedgerObject(ctx, r, pageObject(folder), page.with(unknown...))
}

// enterPublished enters a new manifest in the ledger. The caller holds the volume's lock.
func (r *Repository) enterPublished(ctx context.Context, b Backup) error {
	name, err := json.Marshal(VolumeName{b.Volume, b.ID, b.User})
	if err != nil {
		return err
	}
	if err := r.put(ctx, receiptObject(r.object(backups, b)), append([]byte(receiptText), name...)); err != nil {
		return err
	}

	folder := r.folder(b.ID)
	page, err := r.openPage(ctx, folder)
	if err != nil {
		return err
	}
	return writeLedgerObject(ctx, r, pageObject(folder), page.with(stamp(b.Time.UnixMicro())))
}

// An indexCache lets the backups of one process read the index once, and take turns at changing it.
type indexCache struct {
	turn    chan struct{} // a mutex whose wait can be canceled
	folders []string      // sorted; guarded by turn
}

// openPage returns the page of a volume, which it first adds to the index if necessary. It never replaces a
// page that is lost or corrupt, because that would hide the loss from Prune.
func (r *Repository) openPage(ctx context.Context, folder string) (stamps, error) {
	page, unread := r.readPage(ctx, folder)

	select {
	case r.index.turn <- struct{}{}:
		defer func() { <-r.index.turn }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if _, cached := slices.BinarySearch(r.index.folders, folder); cached && unread == nil {
		return page, nil
	}

	folders, err := r.readIndex(ctx)
	if !slices.Contains(folders, folder) {
		folders, err = r.extendIndex(ctx, []string{folder})
	}
	if err != nil {
		return nil, err
	}
	r.index.folders = folders
	return r.readPage(ctx, folder)
}

// foldersPerExtension bounds the time for which Expect holds the lock of the index.
const foldersPerExtension = 8192

// Expect prepares the repository for backups of the volumes with some IDs. The first backup of each would otherwise
// rewrite the list of all volumes. [Repository.Prune] forgets the volumes that have got no backup.
func (r *Repository) Expect(ctx context.Context, ids []string) error {
	known, err := r.readIndex(ctx)
	if err != nil && !errors.Is(err, place.ErrNotExist) {
		return err
	}

	var wanted []string
	for _, id := range ids {
		wanted = append(wanted, r.folder(id))
	}
	for some := range slices.Chunk(missingFrom(known, wanted), foldersPerExtension) {
		if _, err := r.extendIndex(ctx, some); err != nil {
			return err
		}
	}
	return nil
}

// missingFrom returns the folders that a sorted index lacks, each once.
func missingFrom(index, folders []string) []string {
	missing := slices.DeleteFunc(slices.Clone(folders), func(folder string) bool {
		_, found := slices.BinarySearch(index, folder)
		return found
	})
	slices.Sort(missing)
	return slices.Compact(missing)
}

// extendIndex adds volumes to the index, and returns the new index. If there is none, it adds all volumes.
func (r *Repository) extendIndex(ctx context.Context, wanted []string) ([]string, error) {
	l, err := r.lock(ctx, indexing)
	if err != nil {
		return nil, err
	}
	defer l.release(ctx)

	added := make(manifestSet)
	folders, err := r.readIndex(ctx)
	if errors.Is(err, place.ErrNotExist) {
		added, err = r.listForNewLedger(ctx)
	}
	if err != nil {
		return folders, err
	}

	newFolders := missingFrom(folders, slices.AppendSeq(slices.Clone(wanted), maps.Keys(added)))
	if len(newFolders) == 0 {
		return folders, nil
	}
	err = inParallel(ctx, newFolders, func(ctx context.Context, folder string) error { return r.createPage(ctx, folder, added[folder]) })
	if err != nil {
		return nil, err
	}

	folders = append(folders, newFolders...)
	slices.Sort(folders)
	return folders, l.during(ctx, func(ctx context.Context) error { return writeLedgerObject(ctx, r, ledgerIndex, folders) })
}

// createPage writes the page of a volume, unless it has one.
func (r *Repository) createPage(ctx context.Context, folder string, listed stamps) error {
	if found, err := r.exists(ctx, pageObject(folder)); found || err != nil {
		return err
	}
	if err := r.addReceipts(ctx, folder, listed); err != nil {
		return err
	}
	return writeLedgerObject(ctx, r, pageObject(folder), listed)
}

// listForNewLedger lists all manifests. An empty ledger would let Prune delete all pieces, so an empty listing
// counts only in a repository in which no backup has begun.
func (r *Repository) listForNewLedger(ctx context.Context) (manifestSet, error) {
	listed, err := r.listManifests(ctx)
	if err != nil || len(listed) > 0 {
		return listed, err
	}

	used, err := r.exists(ctx, checked)
	if used {
		return nil, errors.New("the repository has been used, but lists no backups")
	}
	return listed, err
}

func (r *Repository) listManifests(ctx context.Context) (manifestSet, error) {
	listed := make(manifestSet)
	return listed, place.Scan(ctx, r.backend, backups, func(o place.Object) { listed.add(o.Name) })
}
