//go:build !linux

package hosts

// Only nodes need these socket options, and other systems run only clients.

func maxSegment(int) control { return nil }
func freeBind() control      { return nil }
