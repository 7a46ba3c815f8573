package disk

import (
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"
)

func TestConnectionNumbersRise(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // the clock is stopped, so it cannot replace the file
		path := filepath.Join(t.TempDir(), numbersFile)
		var last uint64
		restart := func(connections int) {
			t.Helper()
			numbers := &connectionNumbers{path: path}
			for range connections {
				number, err := numbers.next()
				if err != nil || number <= last {
					t.Fatalf("%d follows %d: %v", number, last, err)
				}
				last = number
			}
		}
		restart(3)
		restart(numbersPerWrite + 2)
		restart(1)

		time.Sleep(time.Minute)
		if err := os.WriteFile(path, []byte("7\n"), 0o600); err != nil { // from an old snapshot of the machine
			t.Fatal(err)
		}
		restart(1)
	})
}

func TestConnectionNumbersNeedTheirFile(t *testing.T) {
	damaged := filepath.Join(t.TempDir(), numbersFile)
	if err := os.WriteFile(damaged, []byte("\x00"), 0o600); err != nil {
		t.Fatal(err)
	}

	for _, path := range []string{damaged, filepath.Join(t.TempDir(), "missing", numbersFile)} {
		numbers := &connectionNumbers{path: path}
		for range 2 {
			if number, err := numbers.next(); err == nil {
				t.Errorf("issued %d without storing it in %s", number, path)
			}
		}
	}
}
