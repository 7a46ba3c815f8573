// Package backuplimit has the limit of a repository about which the cluster warns before a backup job reaches it.
package backuplimit

// Metadata is the size of the largest compressed copy of the metadata that a repository stores in one object, in bytes.
// An object can have 64 MiB, and the rest is for the overhead of encryption. Versions before 0.12.0 store no larger copy.
const Metadata = 63 << 20
