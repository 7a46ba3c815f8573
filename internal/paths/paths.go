// Package paths compares clean, slash-separated paths.
package paths

import "strings"

// Within reports whether path is dir or is below it.
func Within(path, dir string) bool {
	return path == dir || strings.HasPrefix(path, strings.TrimSuffix(dir, "/")+"/")
}
