package cluster

// Guest is the name that version 0.1.0 used.
//
// Deprecated: Use [Gateway].
type Guest = Gateway
