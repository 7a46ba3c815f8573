// Package history records the I/O, latency and used space of a cluster and of its pools, drives and volumes.
//
// Every 15 seconds, the leader reads the counters, and a [Sampler] turns them into a [Frame]: the figures of all
// subjects for that interval. A [Store] retains the frames in one file. It merges them into frames of longer
// intervals, which it retains for longer. The frames of one length form a tier.
//
// A mean hides an outage, and an outage often leaves no leader to take samples. So the gateways remember their longest
// waits until a leader has them (worst.go), and each server times the lack of a leader (leadership.go). A frame stores
// the outages that became known during its interval, with their own times (outage.go).
//
// Each metadata server has its own Store. Followers copy the frames that they are missing from the leader
// (copy.go). A new leader therefore has the history of the time in which it was down, or not yet a member.
//
// # The file
//
// Each tier is a ring of slots, and a frame's time selects its slot. So the file needs no index or compaction, and
// frames never expire: a frame stays until another one takes its slot. A wrong clock therefore destroys only the
// slots that are written while it is wrong. Each frame has a version and a checksum, and the file has no header. A
// torn or corrupt frame counts as missing, and does not affect the others. file.go and encoding.go have the layout.
package history
