package client

import "iter"

// RecycleBin is the directory that holds deleted volumes.
const RecycleBin = "/RecycleBin"

// Walk returns an iterator over everything below dir, depth first and by name. It calls list for
// each page of each directory. It enters the recycle bin only if that is dir, and skips directories
// that are deleted meanwhile. After any other error it stops, like [All].
//
// An entry that exists throughout the walk is returned exactly once, however its directory changes.
func Walk(dir string, list func(dir string, p Page) ([]FileInfo, error)) iter.Seq2[FileInfo, error] {
	return func(yield func(FileInfo, error) bool) {
		var walk func(at string) (more bool)
		walk = func(at string) bool {
			for f, err := range All(func(p Page) ([]FileInfo, error) { return list(at, p) }) {
				switch {
				case at != dir && Refused(err, NotExist):
					return true
				case !yield(f, err), err != nil:
					return false
				case f.Type == Directory && f.File != RecycleBin && !walk(f.File):
					return false
				}
			}
			return true
		}
		walk(dir)
	}
}
