package main

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// A footprint describes the processes that give a job its disk, including localsnap run itself.
type footprint struct {
	processes int
	memory    int64 // the sum of their peak resident sizes, in bytes
}

const footprintPeriod = 100 * time.Millisecond

// watchFootprint samples the processes of some programs in a network namespace. stop returns the sample with the most memory.
func watchFootprint(namespace string, programs ...string) (stop func() footprint) {
	result := make(chan footprint)
	go func() {
		var peak footprint
		for {
			select {
			case result <- peak:
				return
			case <-time.After(footprintPeriod):
			}

			if now := sampleFootprint(namespace, programs); now.memory > peak.memory {
				peak = now
			}
		}
	}()
	return func() footprint { return <-result }
}

// sampleFootprint ignores errors, because processes end at any time.
func sampleFootprint(namespace string, programs []string) (f footprint) {
	wanted, _ := os.Stat("/run/netns/" + namespace)
	processes, _ := filepath.Glob("/proc/[0-9]*")
	for _, dir := range processes {
		program, err := os.Readlink(dir + "/exe")
		if err != nil || !slices.Contains(programs, filepath.Base(program)) {
			continue
		}
		if network, _ := os.Stat(dir + "/ns/net"); !os.SameFile(network, wanted) {
			continue
		}

		status, _ := os.ReadFile(dir + "/status")
		_, rest, _ := strings.Cut(string(status), "\nVmHWM:")
		var kib int64
		if _, err := fmt.Sscan(rest, &kib); err == nil {
			f.processes++
			f.memory += kib << 10
		}
	}
	return f
}
