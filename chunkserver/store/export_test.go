package store

// Helpers for the tests of package store_test.
var (
	Miscounted   = miscounted
	Fingerprints = fingerprints
	Must         = must
	QuickDir     = quickDir
	Weight       = weight
)

// SharedBlocks returns the number of blocks in layers, less those in the data file.
func SharedBlocks(s *Store) int64 { return s.index.Stats().Blocks - int64(s.data.Usage().Used) }
