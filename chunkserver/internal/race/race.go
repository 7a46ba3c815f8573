// Package race reports whether the binary was built with the race detector.
//
// Tests use it to skip checks that cannot hold under the detector. Allocation
// counts are one: the detector drops items from a sync.Pool at random.
package race
