package fsm

import (
	"os"
	"os/exec"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/bolt"
)

// A limit on the address space holds for a whole process, so the test runs itself again with one.
func TestMappingFitsTheAddressSpace(t *testing.T) {
	t.Parallel()
	const limited, limit = "LOCALSNAP_TEST_ADDRESS_LIMIT", 40 << 30
	if os.Getenv(limited) == "" {
		if size := mappingSize(); size != maxMapping {
			t.Errorf("without a limit, a mapping has %d bytes", size)
		}

		child := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
		child.Env = append(os.Environ(), limited+"=1")
		if out, err := child.CombinedOutput(); err != nil {
			t.Errorf("with a limit: %v\n%s", err, out)
		}
		return
	}

	must(unix.Setrlimit(unix.RLIMIT_AS, &unix.Rlimit{Cur: limit, Max: limit}))
	if size := mappingSize(); size <= minMapping || size > limit/8 {
		t.Errorf("a mapping has %d bytes", size)
	}
	for range 4 { // the state, and the copies of a backup, of a snapshot and of a restore
		file, err := bolt.NewMemoryFile("state")
		must(err)
		db, err := openDatabase(file)
		must(err)
		defer db.Close()
	}
}
