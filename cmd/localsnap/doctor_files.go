package main

import (
	"errors"
	"io/fs"

	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/cmd/internal/setup"
)

// examineFiles adds the faults of this machine's configuration files to e, as far as the caller may read them.
func examineFiles(e *doctor.Evidence, here setup.Dirs) {
	e.Mistakes = here.ConfigWarnings()
	if _, err := readNode(here); err != nil {
		e.Mistakes = append(e.Mistakes, err.Error())
	}
	switch list, err := readAllowList(); {
	case err == nil:
		e.Mistakes = append(e.Mistakes, list.Warnings...)
		e.Exposed = list.Exposed()
	case !errors.Is(err, fs.ErrPermission):
		e.Mistakes = append(e.Mistakes, err.Error())
	}
}
