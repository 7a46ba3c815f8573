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
	a.must(a.API.CreateFile(ctx, client.CreateFileRequest{User: "ann", File: volume, Bytes: 32 << 20, Encrypted: true}))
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
