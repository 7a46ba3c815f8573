package disk

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/localsnap/localsnap/internal/durable"
)

const (
	// numbersFile is stored beside a remote disk's record. No connection has had a higher number than the one in it.
	numbersFile = "connections"
	// numbersPerWrite is so large that a relay writes the file only for its first connection. A reconnect thus does
	// not depend on the system disk.
	numbersPerWrite = 1_000_000
)

// connectionNumbers issues rising numbers, also across restarts of the relay and of the machine. The cluster's own
// highest number would not do as a start, because a higher one may still be on its way there.
type connectionNumbers struct {
	path string

	mu    sync.Mutex
	last  uint64
	limit uint64 // the number in the file; 0 until this process has written it
}

func (n *connectionNumbers) next() (uint64, error) {
	n.mu.Lock()
	defer n.mu.Unlock()

	if n.last == n.limit {
		if err := n.reserve(); err != nil {
			return 0, fmt.Errorf("reserve connection numbers in %s: %w", n.path, err)
		}
	}
	n.last++
	return n.last, nil
}

func (n *connectionNumbers) reserve() error {
	stored, err := n.read()
	if err != nil {
		return err
	}

	// The clock matters only if the file is outdated, as on a machine that was restored from a snapshot.
	start := max(stored, n.last, uint64(max(0, time.Now().UnixMicro())))
	if err := durable.WriteFile(n.path, fmt.Appendln(nil, start+numbersPerWrite)); err != nil {
		return err
	}
	n.last, n.limit = start, start+numbersPerWrite
	return nil
}

func (n *connectionNumbers) read() (uint64, error) {
	text, err := os.ReadFile(n.path)
	if errors.Is(err, fs.ErrNotExist) {
		return 0, nil
	}
	if err != nil {
		return 0, err
	}
	return strconv.ParseUint(strings.TrimSpace(string(text)), 10, 63)
}
