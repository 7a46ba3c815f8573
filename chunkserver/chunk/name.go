package chunk

import "strings"

// RootUser is the superuser, who may use all volumes.
const RootUser = "root"

// SplitSnapshot splits PATH@NAME into a volume path and a snapshot name. The name is empty if the
// last path element has no @; directory names may contain one.
func SplitSnapshot(text string) (path, snapshot string) {
	if at := strings.LastIndexByte(text, '@'); at >= 0 && !strings.Contains(text[at:], "/") {
		return text[:at], text[at+1:]
	}
	return text, ""
}
