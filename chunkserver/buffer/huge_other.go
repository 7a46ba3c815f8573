//go:build !linux

package buffer

// advised returns b. Only Linux has transparent huge pages.
func advised(b []byte) []byte { return b }
