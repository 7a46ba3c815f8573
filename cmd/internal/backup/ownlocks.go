package backup

import (
	"path"
	"strings"
	"sync"

	"github.com/google/uuid"
)

// A released lock can stay listed: the credentials cannot delete it, its deletion has failed, or the listing is
// stale. The process that released the lock recognizes it by its name, and so neither reads it nor waits for it.

// lockNames issues the names of one process's locks. Their UUIDs all have the same first half, so it needs
// memory only for the locks in use.
type lockNames struct {
	firstHalf string
	inUse     sync.Map // the keys are object names
}

// halfUUID is half the length of a UUID's text. Each half has at least 60 random bits.
const halfUUID = 18

// ownLocks serves all repositories of this process, because a runner opens its repository again for each run.
var ownLocks = newLockNames()

func newLockNames() *lockNames { return &lockNames{firstHalf: uuid.NewString()[:halfUUID]} }

// begin returns the object name for a new lock.
func (n *lockNames) begin(p purpose) string {
	object := path.Join(locks, string(p)+"-"+n.firstHalf+uuid.NewString()[halfUUID:])
	n.inUse.Store(object, nil)
	return object
}

// end records that a lock is released. The caller must not acquire a lock of that name again.
func (n *lockNames) end(object string) { n.inUse.Delete(object) }

// released reports whether this process has created and released a lock.
func (n *lockNames) released(object string) bool {
	_, used := n.inUse.Load(object)
	return !used && strings.Contains(object, n.firstHalf)
}
