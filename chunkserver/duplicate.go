package chunkserver

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/internal/durable"
)

// duplicateFile marks a directory that the leader has rejected as the copy of a running
// chunkserver's. Without it, the copy would be admitted when the original next restarts.
const duplicateFile = "duplicate"

// markDuplicate keeps later processes from starting on the directory. It returns the error with
// which this one stops.
func (s *Server) markDuplicate(rejection error) error {
	err := durable.WriteFile(filepath.Join(s.cfg.Dir, duplicateFile), []byte(rejection.Error()+"\n"))
	if err != nil {
		return errors.Join(rejection, fmt.Errorf("mark the directory as a copy: %w", err))
	}
	return fmt.Errorf("%w. %s", rejection, duplicateAdvice(s.cfg.Dir))
}

// checkNotDuplicate returns [wire.ErrDuplicate] if dir is marked as a copy.
func checkNotDuplicate(dir string) error {
	_, err := os.Lstat(filepath.Join(dir, duplicateFile))
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return err
	}
	return fmt.Errorf("%w: the cluster has rejected this directory as the copy of a running chunkserver's. %s", wire.ErrDuplicate, duplicateAdvice(dir))
}

func duplicateAdvice(dir string) string {
	return fmt.Sprintf("To add a chunkserver, give it a new directory. To use this one instead of the other, stop that chunkserver permanently and delete %s",
		filepath.Join(dir, duplicateFile))
}
