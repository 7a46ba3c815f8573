package localdisk

import (
	"testing"

	"github.com/localsnap/localsnap/integration/mutants"
)

func TestMutants(t *testing.T) {
	const overlay, index, files = "../overlay/overlay.go", "../overlay/index.go", "../overlay/files.go"
	mutants.Hunt{Test: "TestModel", Args: []string{"-seeds", "30"}}.Catch(t, []mutants.Mutant{
		{Name: "no checksum", File: overlay, Old: "xxh3.HashSeed(block, o.seed) != o.index.checksum(off)", New: "block == nil"},
		{Name: "trim shows the base", File: overlay, Old: "o.index.setZeroed(middle)", New: ""},
		{Name: "trim keeps written blocks", File: overlay, Old: "if state == Written {", New: "if state < 0 {"},
		{Name: "trim keeps its last bytes", File: overlay, Old: "make([]byte, tail.length())", New: "nil"},
		{Name: "partial writes race", File: overlay, Old: "o.readChangesLocked(block, start)", New: "o.readChangesLocked(nil, start)"},
		{Name: "merge drops a zeroed range", File: index, Old: "if first < after {", New: "if false {"},
		{Name: "upload omits trims", File: "upload.go", Old: "state != overlay.Unchanged &&", New: "state == overlay.Written &&"},
		{Name: "written blocks count as holes", File: "localdisk.go", Old: "if state == overlay.Unchanged {", New: "if state != overlay.Zeroed {"},
		{Name: "lost request is not repeated", File: "upstream.go", Old: "!errors.Is(err, nbd.ErrShutdown) ||", New: "true ||"},
		{Name: "cache is trusted", File: "upstream.go",
			Old: "return u.current.Load().ReadIfChanged", New: "if have != nil { return nil, true, nil }; return u.current.Load().ReadIfChanged"},

		{Name: "failed write is forgotten", By: "TestModelOnAFullDrive", File: overlay, Old: "err := apply(); err != nil", New: "err := apply(); false"},
		{Name: "no eviction", By: "TestFullDriveEvictsFirst", File: files, Old: "drive.Evict(roomStep)", New: "false"},
		{Name: "no seal", By: "TestUploadIsInterrupted", File: "upload.go", Old: "d.Seal()", New: ""},
		{Name: "fetches outlast the upload", By: "TestUploadFlushesAndBypassesTheCache", File: "upload.go", Old: "d.cache.Close()", New: ""},
		{Name: "no flush", By: "TestUploadFlushesAndBypassesTheCache", File: "upload.go", Old: "remote.Flush(ctx)", New: "nil"},
	})
}
