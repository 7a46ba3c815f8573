package backup

import (
	"bytes"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"testing"

	"github.com/google/uuid"
	"github.com/klauspost/compress/zstd"

	"github.com/localsnap/localsnap/cmd/internal/backup/place/placetest"
)

// allocated returns the bytes that do allocates. The caller must not be a parallel test.
func allocated(do func()) uint64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	do()
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}

// A small object that expands to 48 MiB is damaged, and is rejected within its kind's limit.
func TestExpansionIsBounded(t *testing.T) {
	at := new(placetest.Memory)
	r, content := open(t, at, nil), make([]byte, 48<<20)
	var undeclared bytes.Buffer
	stream, err := zstd.NewWriter(&undeclared, zstd.WithEncoderLevel(zstd.SpeedFastest))
	check(t, err)
	_, err = stream.Write(content)
	check(t, errors.Join(err, stream.Close()))
	for _, data := range [][]byte{r.encoder.EncodeAll(content, nil), undeclared.Bytes(), bytes.Repeat(r.encoder.EncodeAll(content[:60<<10], nil), 800)} {
		for object, limit := range map[string]uint64{
			r.object(backups, Backup{}): 2 << 20, r.pinObject(Backup{}, ""): 2 << 20, locks + "/prune-" + uuid.NewString(): 2 << 20,
			deletionObject(r.folder("")): 2 << 20, checked: 2 << 20, pieceObject(r.key.name(nil)): 3 * maxPiece,
		} {
			check(t, at.Put(t.Context(), object, data))
			used := allocated(func() { _, err = r.get(t.Context(), object) })
			if !errors.Is(err, ErrDamaged) || used > limit {
				t.Errorf("%s: %v after allocating %d bytes", object, err, used)
			}
		}
	}
}

// The limits admit the largest objects that a backup writes.
func TestLargestObjectsAreReadable(t *testing.T) {
	t.Parallel()
	r := open(t, new(placetest.Memory), nil)
	b := Backup{Volume: strings.Repeat("<", 4096), User: strings.Repeat("<", 255), ID: "1", Size: 20 << 40, lists: make(map[int]list)}
	for region := range 20 << 10 {
		b.lists[region] = list{r.key.name(fmt.Append(nil, region)), regionBlocks}
	}
	text, err := formatManifest(b)
	check(t, errors.Join(err, r.put(t.Context(), r.object(backups, b), text)))
	_, err = r.load(t.Context(), r.object(backups, b))
	check(t, err)

	line := formatList(maxVolume/regionSize-1, []stored{{r.key.name(nil), pieceBlocks, []run{{regionBlocks - pieceBlocks, pieceBlocks, pieceBlocks}}}})
	if len(line) > maxLine || len(line)*regionBlocks > maxPiece {
		t.Errorf("a line of a block list can have %d bytes", len(line))
	}
}

func TestParsingIsBounded(t *testing.T) {
	first := "0 1 0 " + strings.Repeat("a", 64) + " 1\n"
	for name, rest := range map[string]string{"overlapping runs": "0 1 0\n", "one long line": "0 "} {
		text := []byte(first + strings.Repeat(rest, maxPiece/len(rest)))
		var err error
		used := allocated(func() { _, err = parseList(0, text) })
		if err == nil || used > 2*maxPiece {
			t.Errorf("%s: %v after allocating %d bytes", name, err, used)
		}
	}
	if _, err := parseManifest([]byte(`{"Size": 18446744073709551615}`)); err == nil {
		t.Error("a manifest with an impossible size was accepted")
	}
}

func TestCatalogsAreBounded(t *testing.T) {
	t.Parallel()
	at, cluster := new(placetest.Memory), uuid.NewString()
	r := open(t, at, nil)
	data := r.encoder.EncodeAll(make([]byte, maxContent), nil)
	for i := range maxCatalogs/maxContent + 1 {
		check(t, at.Put(t.Context(), fmt.Sprintf("%s/%s/%016x", catalogs, cluster, i), data))
	}
	if _, err := r.Catalogs(t.Context(), ""); err == nil || !strings.Contains(err.Error(), "exceed") {
		t.Errorf("Catalogs: %v", err)
	}
}

func TestDecryptionAllocatesOnce(t *testing.T) {
	const size = pieceBlocks * blockSize
	text, err := NewKey()
	check(t, err)
	key, err := ParseKey(text)
	check(t, err)
	sealed, err := key.encrypt(make([]byte, size))
	check(t, err)

	var plain []byte
	used := allocated(func() { plain, err = key.decrypt(sealed) })
	if err != nil || len(plain) != size || used > size*5/4 {
		t.Errorf("got %d bytes and %v after allocating %d", len(plain), err, used)
	}
}
