package buffer

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"unsafe"
)

// mayBeHuge reports whether the kernel has been advised to use huge pages for a byte.
func mayBeHuge(t *testing.T, b *byte) bool {
	maps, err := os.ReadFile("/proc/self/smaps")
	if err != nil {
		t.Fatal(err)
	}
	at, within := uintptr(unsafe.Pointer(b)), false
	for line := range strings.Lines(string(maps)) {
		var from, until uintptr
		if n, _ := fmt.Sscanf(line, "%x-%x", &from, &until); n == 2 {
			within = from <= at && at < until
		}
		if within && strings.HasPrefix(line, "VmFlags:") {
			return strings.Contains(line, " hg")
		}
	}
	return false
}

func TestLargeBuffersAskForHugePages(t *testing.T) {
	if _, err := os.Stat("/sys/kernel/mm/transparent_hugepage"); err != nil {
		t.Skip("the kernel has no huge pages")
	}
	for name, b := range map[string][]byte{"taken": Take(8 << 20), "shared": Share(8 << 20).Bytes} {
		for _, i := range []int{0, len(b) / 2, len(b) - 1} {
			if !mayBeHuge(t, &b[i]) {
				t.Errorf("byte %d of the %s buffer is not advised to use huge pages", i, name)
			}
		}
	}
}
