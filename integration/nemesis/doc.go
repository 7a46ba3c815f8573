// Package nemesis tests localsnap's guarantees under injected faults. Real processes, each in
// its own network namespace, are killed, paused, partitioned and run out of disk space while
// clients write. No acknowledged write may be lost or changed, and no stall may exceed its
// documented limit. The package contains only tests.
//
// A fleet is a cluster of processes on a network. A writer stamps sectors and records
// acknowledgments in a ledger, while fio verifies independently. A crowd of clients changes
// the metadata, and their history must be linearizable. Everything runs in private mount, PID
// and network namespaces, so nothing outlives the test process.
package nemesis
