package blockdevice

import (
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
	return progressIn(device, []int{statWrites, statDiscards}, []int{writesInFlight})
}

// RequestsOf is like [ProgressOf], but also counts reads.
func RequestsOf(device string) (Progress, error) {
	return progressIn(device, []int{statReads, statWrites, statDiscards}, []int{readsInFlight, writesInFlight})
}

// The columns are those of the kernel's Documentation/block/stat.rst, and of the file inflight.
const (
	statReads, statWrites, statDiscards = 0, 4, 11
	readsInFlight, writesInFlight       = 0, 1
)

func progressIn(device string, completedColumns, inFlightColumns []int) (Progress, error) {
	completed, statErr := sumColumns(device, "stat", completedColumns)
	inFlight, inFlightErr := sumColumns(device, "inflight", inFlightColumns)
	return Progress{Completed: completed, InFlight: inFlight}, errors.Join(statErr, inFlightErr)
}

// sumColumns adds some numbers of a device's file in sysfs.
func sumColumns(device, file string, indices []int) (sum uint64, err error) {
	text, err := os.ReadFile(filepath.Join(Sysfs, filepath.Base(device), file))
	if err != nil {
		return 0, err
	}

	columns := strings.Fields(string(text))
	for _, index := range indices {
		if len(columns) <= index {
			return 0, fmt.Errorf("the file %s of %s has too few columns", file, device)
		}
		n, err := strconv.ParseUint(columns[index], 10, 64)
		if err != nil {
			return 0, err
		}
		sum += n
	}
	return sum, nil
}
