package launch

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
)

const (
	portBlock  = 50 // ports per cluster; the last one is a lock that reserves the block
	portBlocks = 400
)

// blocks tracks the port blocks that this process has reserved. A listener on the last port of
// each block keeps other test processes from using it until this one exits.
var blocks struct {
	sync.Mutex
	last int // most recently tried block; initially random
	ours map[int]net.Listener
}

func init() {
	blocks.last, blocks.ours = rand.IntN(portBlocks), make(map[int]net.Listener)
}

// FreePorts reserves a block of unused ports below the ephemeral range and returns the first
// port. It cycles through all blocks before it returns one a second time.
func FreePorts() (int, error) {
	blocks.Lock()
	defer blocks.Unlock()
	for range portBlocks {
		blocks.last = (blocks.last + 1) % portBlocks
		first := 12000 + portBlock*blocks.last
		if blocks.ours[first] == nil {
			l, err := net.Listen("tcp", loopback(first+portBlock-1))
			if err != nil {
				continue
			}
			blocks.ours[first] = l
		}
		if IsFree(first) {
			return first, nil
		}
	}
	return 0, errors.New("no block of free ports found")
}

// IsFree reports whether all ports of a reserved block are unused.
func IsFree(first int) bool {
	for port := first; port < first+portBlock-1; port++ {
		l, err := net.Listen("tcp", loopback(port))
		if err != nil {
			return false
		}
		l.Close()
	}
	return true
}

func loopback(port int) string { return fmt.Sprintf("127.0.0.1:%d", port) }
