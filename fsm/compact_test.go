package fsm

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
)

func TestLoadingDropsFreePages(t *testing.T) {
	t.Parallel()
	for _, format := range []uint64{checksumFormat - 1, Format} {
		f := open(t)
		do(t, f, Upgrade{Format: format}, CreateVolume{User: "ann", Path: "/a", Size: gib}, Delete{User: "ann", Path: "/a"})
		var create, remove []Command
		for i := range 4000 {
			path := fmt.Sprint("/", strings.Repeat("x", 250), i)
			create, remove = append(create, CreateDir{User: "ann", Path: path}), append(remove, Delete{User: "ann", Path: path})
		}
		applyAll(f, create...)
		applyAll(f, remove...)

		var backup bytes.Buffer
		must(f.Backup(&backup))
		want, err := f.Digest()
		must(err)

		for source, loaded := range map[string]*FSM{"file": reopen(t, backup.Bytes()), "Raft snapshot": copyOfState(t, f)} {
			size := ask(t, loaded, func(s *State) (int, error) { return int(s.tx.Size()), nil })
			if size > backup.Len()/4 {
				t.Errorf("format %d: a %s of %d bytes takes %d in memory", format, source, backup.Len(), size)
			}
			if got, err := loaded.Digest(); got != want {
				t.Errorf("format %d: the %s has the digest %v, %v; want %v", format, source, got, err, want)
			}
			do(t, loaded, Upgrade{Format: Format}, create[0])
		}
	}
}
