package fsm

import (
	"crypto/sha256"
	"io"
)

// Backup writes a sealed copy of the state, which Open accepts. The copy includes every entry
// applied before the call.
func (f *FSM) Backup(w io.Writer) error {
	hash := sha256.New()
	if _, err := f.WriteTo(io.MultiWriter(w, hash)); err != nil {
		return err
	}
	_, err := w.Write(seal(hash.Sum(nil)))
	return err
}
