package transfer

import (
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/backup"
)

// A standby and a single restore know whether a volume is encrypted. It is a scenario of TestRecovery.
func testEncrypted(t *testing.T, a, b *site) {
	const volume = "/encrypted/db"
	ctx, follow := t.Context(), RestoreAllOptions{Follow: true, Directory: "/encrypted"}
	a.must(a.API.CreateFile(ctx, client.CreateFileRequest{User: "ann", File: volume, Bytes: 32 << 20}))
	a.encrypt(volume)
	a.backUp("/encrypted")
	b.restore(follow, map[string]Outcome{volume: Restored})
	wantSame(a, b, "/encrypted")

	found, err := a.repo.Find(ctx, volume)
	a.must(err)
	a.must(a.Restore(ctx, found[0], a.repo, "/encrypted-copy", new(backup.Work)))
	if !a.info("/encrypted-copy").Encrypted {
		t.Error("the restored volume is not recorded as encrypted")
	}
	a.remove("/encrypted-copy")

	a.must(a.API.SetEncrypted(ctx, client.SetEncryptedRequest{User: "ann", File: volume}))
	a.backUp("/encrypted")
	b.restore(follow, map[string]Outcome{volume: Updated})
	wantSame(a, b, "/encrypted")
}

// encrypt writes 1 to the first block of a volume, in place of a LUKS header, and records the volume as encrypted.
// In the other order, the cluster would refuse that write.
func (s *site) encrypt(volume string) {
	s.t.Helper()
	s.write(volume, 0, 1, 1)
	s.must(s.API.SetEncrypted(s.t.Context(), client.SetEncryptedRequest{User: "ann", File: volume, Encrypted: true}))
}
