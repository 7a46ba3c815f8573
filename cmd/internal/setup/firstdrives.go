package setup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/localsnap/localsnap/cmd/internal/node/drives"
	"github.com/localsnap/localsnap/cmd/internal/node/drivesetup"
	"github.com/localsnap/localsnap/cmd/role"
	"github.com/localsnap/localsnap/internal/durable"
	"github.com/localsnap/localsnap/internal/quote"
)

// firstDrives are the drives that node init and node join have checked.
type firstDrives struct {
	machine drivesetup.Machine
	unused  bool               // the node has never run, so this command may write its records
	now     []*drivesetup.Plan // prepared before the node starts
	later   []string           // added once the node runs, because they need it or the leader
}

// planDrives checks the drives of --drive, and changes nothing. In a new cluster, every store is foreign.
// The result is nil if there are none.
func (s *Node) planDrives(ctx context.Context, roles []string, newCluster bool) (f *firstDrives, err error) {
	if len(s.Drives) == 0 {
		return nil, nil
	}
	if !slices.Contains(roles, "chunkserver") {
		return nil, errors.New("--drive requires the role chunkserver")
	}
	f = new(firstDrives)
	if f.machine, err = s.DriveSetup(); err != nil {
		return nil, err
	}
	table, err := drives.Load(f.machine.NodeDir())
	if err != nil {
		return nil, err
	}
	_, err = os.Stat(filepath.Join(f.machine.NodeDir(), role.LockFile))
	f.unused = errors.Is(err, fs.ErrNotExist)
	var paths []string
	for _, path := range s.Drives {
		p, err := f.machine.Plan(ctx, drivesetup.Request{Path: path, Wipe: s.Wipe, Table: table})
		switch {
		case err != nil:
			return nil, err
		case slices.Contains(paths, p.Path()):
			return nil, fmt.Errorf("--drive names %s twice", p.Path())
		case newCluster && p.Action == drivesetup.Adopt:
			if err := checkAdoption(p, ""); err != nil {
				return nil, err
			}
		}
		paths = append(paths, p.Path())
		if f.unused && (newCluster || len(p.Stores) == 0) {
			f.now = append(f.now, p)
		} else {
			f.later = append(f.later, p.Path())
		}
	}
	for _, p := range f.now {
		if p.Action == drivesetup.Erase {
			if err := s.ConfirmErase(ctx, p, ""); err != nil {
				return nil, err
			}
		}
	}
	return f, nil
}

// prepare formats, mounts and records the drives that need no running node. It also keeps the node from
// creating a store in its default directory.
func (f *firstDrives) prepare(ctx context.Context, out io.Writer) error {
	if f == nil || !f.unused {
		return nil
	}
	unlock, err := f.machine.Lock()
	if err != nil {
		return err
	}
	defer unlock()
	dir, standard := f.machine.NodeDir(), filepath.Join(f.machine.DataDir, "chunkserver")
	if err := errors.Join(durable.MkdirAll(f.machine.DataDir, 0o755), durable.MkdirAll(dir, 0o700)); err != nil {
		return err
	}
	table, err := drives.Load(dir)
	if err != nil {
		return err
	}
	if _, err := os.Stat(filepath.Join(standard, "format")); errors.Is(err, fs.ErrNotExist) && len(table.Drives) == 0 {
		table.Drives = append(table.Drives, drives.Record{Dir: standard, Removed: true})
	}
	for _, p := range f.now {
		r, err := p.Apply(ctx, out)
		if err != nil {
			return err
		}
		if _, err := table.Add(r); err != nil {
			return err
		}
	}
	return table.Save(dir)
}

// addLater adds the remaining drives to the running node or, with --no-start, prints their commands.
func (s *Node) addLater(ctx context.Context, f *firstDrives) error {
	if f == nil {
		return nil
	}
	var errs []error
	for _, path := range f.later {
		if s.NoStart {
			fmt.Fprintf(s.Out, "then run: localsnap drive add %s\n", quote.Argument(path))
			continue
		}
		if err := s.AddDrive(ctx, path, ""); err != nil {
			errs = append(errs, fmt.Errorf("%w; the node runs, so continue with localsnap drive add %s", err, quote.Argument(path)))
		}
	}
	return errors.Join(errs...)
}
