package client

import "fmt"

const gib = 1 << 30

// preferGiB converts a size in Bytes to one in Size if it can, because older servers know only that.
func preferGiB(size, bytes uint64) (uint64, uint64) {
	if size == 0 && bytes%gib == 0 {
		return bytes / gib, 0
	}
	return size, bytes
}

// explainBytes adds the likely cause to the error of a request with Bytes. An older server ignores that
// parameter, and reports that Size is missing.
func explainBytes(err error, size, bytes uint64) error {
	if size == 0 && bytes != 0 && Refused(err, BadRequest) {
		return fmt.Errorf("%w; older metadata servers accept only whole GiB: upgrade them", err)
	}
	return err
}
