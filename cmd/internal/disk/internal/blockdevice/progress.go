package blockdevice

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// Progress counts the writes and discards of a block device.
type Progress struct{ Completed, InFlight uint64 }

// ProgressOf returns the current counts of a device.
func ProgressOf(device string) (Progress, error) {
	// The columns are those of the kernel's Documentation/block/stat.rst, and of the file inflight.
	const writes, discards, writesInFlight = 4, 11, 1

	var errs []error
	column := func(file string, index int) uint64 {
		text, err := os.ReadFile(filepath.Join(Sysfs, filepath.Base(device), file))
		columns := strings.Fields(string(text))
		if err != nil || len(columns) <= index {
			errs = append(errs, cmp.Or(err, fmt.Errorf("the file %s of %s has too few columns", file, device)))
			return 0
		}

		n, err := strconv.ParseUint(columns[index], 10, 64)
		errs = append(errs, err)
		return n
	}
	p := Progress{Completed: column("stat", writes) + column("stat", discards), InFlight: column("inflight", writesInFlight)}
	return p, errors.Join(errs...)
}
