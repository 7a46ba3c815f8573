package role

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/volume"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// luksHeader stands for the first block that cryptsetup writes.
var luksHeader = append([]byte("LUKS\xba\xbe"), make([]byte, chunk.BlockSize-6)...)

func (v *views) createEncrypted(path string) {
	v.t.Helper()
	v.create(path, 1)
	v.setEncrypted(path, true)
}

func (v *views) setEncrypted(path string, encrypted bool) {
	v.t.Helper()
	v.must(v.users.SetEncrypted(v.ctx, client.SetEncryptedRequest{User: "ann", File: path, Encrypted: encrypted}), "set the encryption of %s", path)
}

func (v *views) reserveWith(path string, mark client.Mark) (client.Reservation, error) {
	return v.users.CreateReservation(v.ctx, client.CreateReservationRequest{User: "ann", File: path, Machine: "m", Device: "d", Mark: mark})
}

// writeAs writes a volume's first block as a disk that declares a mark. Unless finish is set, the disk dies half way.
func (v *views) writeAs(mark client.Mark, path string, first []byte, finish bool) {
	v.t.Helper()
	r, err := v.reserveWith(path, mark)
	v.must(err, "reserve %s for %s", path, mark)
	disk, err := v.session.Attach(v.ctx, wire.Open{Reservation: r.UUID}) // clients inspect a volume before they mark it
	v.must(err, "open %s for %s", path, mark)

	v.must(v.users.MarkFile(v.ctx, client.MarkFileRequest{User: "ann", UUID: r.UUID, Mark: mark}), "mark %s", path)
	v.must(disk.WriteAt(v.ctx, first, 0), "write to %s", path)
	if finish {
		v.must(v.users.MarkFile(v.ctx, client.MarkFileRequest{User: "ann", UUID: r.UUID}), "complete %s", path)
	}

	v.must(disk.Close(v.ctx), "close %s", path)
	v.must(v.users.DeleteReservation(v.ctx, client.DeleteReservationRequest{User: "ann", UUID: r.UUID}), "release %s", path)
}

func (v *views) expectNoHeader(err error) {
	v.t.Helper()
	if err == nil || !strings.Contains(err.Error(), "would store plain text") {
		v.t.Fatalf("a writer without encryption got %v", err)
	}
}

func (v *views) expectNoPlainWriter(path string) {
	v.t.Helper()
	_, err := v.session.Attach(v.ctx, wire.Open{Path: path})
	v.expectNoHeader(err)
	_, err = v.reserveWith(path, "")
	v.expectNoHeader(err)
	v.refused(err, client.InvalidStatus)
}

func TestEmptyEncryptedVolumeRefusesPlainWriters(t *testing.T) {
	virtual(t, func(t *testing.T) {
		v := startViews(t, 0)
		v.createEncrypted("/v")
		v.expectNoPlainWriter("/v")
		v.snapshot("/v", "empty")
		v.must(v.compareView("/v", "empty", nil, content{}), "read the empty snapshot")
		v.clone("/v", "empty", "/clone")
		v.expectNoPlainWriter("/clone")

		v.writeAs(client.Formatting, "/v", block(1), false)
		v.expectNoPlainWriter("/v")
		v.writeAs(client.Formatting, "/v", luksHeader, true)
		v.writeAs(client.Restoring, "/clone", luksHeader, true)
		for _, path := range []string{"/v", "/clone"} {
			v.write(path, chunk.BlockSize)
			v.detach(path)
		}

		v.rollback("/v", "empty", false)
		v.expectNoPlainWriter("/v")

		// An earlier reservation is refused when it connects.
		v.create("/reserved", 1)
		r, err := v.reserveWith("/reserved", "")
		v.must(err, "reserve a volume")
		v.setEncrypted("/reserved", true)
		_, err = v.session.Attach(v.ctx, wire.Open{Reservation: r.UUID})
		v.expectNoHeader(err)
	})
}

func TestPlainTextInAnEncryptedVolumeIsReported(t *testing.T) {
	tier.Full(t)
	virtual(t, func(t *testing.T) {
		v := startViews(t, 0)
		awaitReported := func(want ...string) {
			t.Helper()
			v.await("a report of "+strings.Join(want, " and "), func() bool {
				watch, err := v.users.GetWatch(v.ctx, client.WatchRequest{})
				return err == nil && slices.Equal(watch.PlainText, want) && watch.PlainTextCount == len(want)
			})
			for path := range maps.Keys(v.volumes) {
				found, err := v.users.ListFile(v.ctx, client.ListFileRequest{User: "ann", File: path})
				if err != nil || found.FileInfos[0].PlainText != slices.Contains(want, path) {
					t.Errorf("%s is listed as %+v: %v", path, found.FileInfos, err)
				}
			}
		}

		v.createEncrypted("/empty")
		v.createEncrypted("/sound")
		v.writeAs(client.Formatting, "/sound", luksHeader, true)
		v.createEncrypted("/half")
		v.writeAs(client.Formatting, "/half", block(1), false)
		v.create("/old", 1)
		v.write("/old", 1<<30-chunk.BlockSize)
		v.detach("/old")
		v.setEncrypted("/old", true)
		awaitReported("/old")
		v.write("/old", 0)

		v.writeAs(client.Restoring, "/sound", block(1), true)
		awaitReported("/sound", "/old")

		v.must(v.attach("/sound").writer.WriteAt(v.ctx, luksHeader, 0), "write the header again")
		v.setEncrypted("/old", false)
		awaitReported()
	})
}

func TestWritersKeepTheHeader(t *testing.T) {
	virtual(t, func(t *testing.T) {
		v := startViews(t, 0)
		v.createEncrypted("/v")
		v.writeAs(client.Formatting, "/v", luksHeader, true)
		v.snapshot("/v", "formatted")
		v.clone("/v", "formatted", "/clone")
		r, err := v.reserveWith("/clone", "")
		v.must(err, "reserve the clone")

		for _, open := range []wire.Open{{Path: "/v"}, {Reservation: r.UUID}} {
			disk, err := v.session.Attach(v.ctx, open)
			v.must(err, "open %+v", open)
			newKeys := slices.Concat(luksHeader[:512], block(2)[512:])
			v.must(disk.WriteAt(v.ctx, newKeys, 0), "change a key")
			v.must(disk.WriteAt(v.ctx, luksHeader[2:512], 2), "write a part of the header")
			v.must(disk.Discard(v.ctx, 1, disk.Size()-1), "trim the other blocks")

			for name, err := range map[string]error{
				"a block":        disk.WriteAt(v.ctx, block(1), 0),
				"a sector":       disk.WriteAt(v.ctx, block(1)[:512], 0),
				"a byte":         disk.WriteAt(v.ctx, []byte{1}, 5),
				"zeros":          disk.Zero(v.ctx, 0, 512),
				"a trim":         disk.Discard(v.ctx, 0, chunk.BlockSize),
				"a trim of all":  disk.Discard(v.ctx, 0, disk.Size()),
				"a zeroing, all": disk.Zero(v.ctx, 0, disk.Size()),
			} {
				if !errors.Is(err, volume.ErrRemovesHeader) {
					t.Errorf("%s returned %v", name, err)
				}
			}
			if disk.StartWrite(v.ctx, block(1), 0, func(error) {}) {
				t.Error("a write has started without the check")
			}
			if got, err := disk.Read(v.ctx, 0, chunk.BlockSize); err != nil || !slices.Equal(got, newKeys) {
				t.Errorf("the header has changed: %v", err)
			}
			v.must(disk.Close(v.ctx), "close %+v", open)
		}

		// A restore replaces the header. The owner can also declare that the volume is no longer encrypted.
		v.writeAs(client.Restoring, "/v", block(1), true)
		v.writeAs(client.Restoring, "/v", luksHeader, true)
		v.setEncrypted("/v", false)
		v.write("/v", 0)
	})
}

// A partitioner keeps the first 440 bytes of a disk as boot code, and so the first magic.
func TestPartitionersKeepTheHeaders(t *testing.T) {
	virtual(t, func(t *testing.T) {
		v := startViews(t, 0)
		for _, size := range []uint64{16 << 10, 4 << 20} {
			headers := make([]byte, size+chunk.BlockSize)
			copy(headers, binary.BigEndian.AppendUint64([]byte("LUKS\xba\xbe\x00\x02"), size))
			copy(headers[size:], "SKUL\xba\xbe")
			first, second := headers[:chunk.BlockSize], headers[size:]

			path := fmt.Sprint("/v", size)
			v.createEncrypted(path)
			v.writeAs(client.Formatting, path, headers, true)
			disk, err := v.session.Attach(v.ctx, wire.Open{Path: path})
			v.must(err, "open %s", path)

			for name, err := range map[string]error{
				"an MBR":                           disk.WriteAt(v.ctx, slices.Concat(first[:510], []byte{0x55, 0xaa}), 0),
				"a GPT's header":                   disk.WriteAt(v.ctx, []byte("EFI PART"), 512),
				"a GPT's header in a large sector": disk.WriteAt(v.ctx, slices.Concat([]byte("EFI PART"), block(0)[8:]), 4096),
				"a GPT's entries":                  disk.WriteAt(v.ctx, make([]byte, size), 1024),
				"a byte":                           disk.WriteAt(v.ctx, []byte{1}, size+5),
				"a trim":                           disk.Discard(v.ctx, chunk.BlockSize, disk.Size()-chunk.BlockSize),
			} {
				if !errors.Is(err, volume.ErrRemovesHeader) {
					t.Errorf("%s: %s returned %v", path, name, err)
				}
			}

			v.must(disk.WriteAt(v.ctx, headers, 0), "restore the headers")
			v.must(disk.WriteAt(v.ctx, slices.Concat(second[:512], block(2)[512:]), size), "update the second header")
			v.must(disk.WriteAt(v.ctx, block(3), 32<<10), "write a key slot where another layout has its second header")
			v.must(disk.Close(v.ctx), "close %s", path)
		}
	})
}
