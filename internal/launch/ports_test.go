package launch

import (
	"net"
	"testing"
)

func TestFreePorts(t *testing.T) {
	first, err := FreePorts()
	if err != nil {
		t.Fatal(err)
	}
	if first%portBlock != 0 || first < 1024 || first+portBlock > 32768 {
		t.Errorf("the block begins at %d", first)
	}
	if l, err := net.Listen("tcp", loopback(first+portBlock-1)); err == nil {
		l.Close()
		t.Error("the block is not locked against other processes")
	}
}
