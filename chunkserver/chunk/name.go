package chunk

import "strings"

// RootUser is the superuser, who may use all volumes.
const RootUser = "root"

// LUKSMagic starts the content of an encrypted volume.
const LUKSMagic = "LUKS\xba\xbe"

// SplitSnapshot splits PATH@NAME into a volume path and a snapshot name. The name is empty if the
// last path element has no @; directory names may contain one.
//
// A trailing @ stays in the path, which then names no volume. Otherwise a script with an unset
// variable in "/db@$NAME" would get the live volume instead of a snapshot.
func SplitSnapshot(text string) (path, snapshot string) {
	at := strings.LastIndexByte(text, '@')
	if at <= strings.LastIndexByte(text, '/') || OmitsSnapshot(text) {
		return text, ""
	}
	return text[:at], text[at+1:]
}

// OmitsSnapshot reports whether text is PATH@ without a name.
func OmitsSnapshot(text string) bool { return strings.HasSuffix(text, "@") }
