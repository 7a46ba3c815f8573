package main

import (
	"fmt"

	"golang.org/x/exp/apidiff"
	"golang.org/x/tools/go/packages"
)

// stablePackages are the packages that other programs may import.
var stablePackages = []string{"./api/client", "./api/volumeio"}

// loadStable returns the stable packages of the module in the current directory.
func loadStable() (*apidiff.Module, error) {
	all, err := packages.Load(&packages.Config{Mode: packages.NeedName | packages.NeedModule | packages.NeedTypes}, stablePackages...)
	if err != nil {
		return nil, fmt.Errorf("load the stable packages: %w", err)
	}

	module := new(apidiff.Module)
	for _, p := range all {
		if len(p.Errors) > 0 {
			return nil, fmt.Errorf("load %s: %w", p.ID, p.Errors[0])
		}
		module.Path = p.Module.Path
		module.Packages = append(module.Packages, p.Types)
	}
	return module, nil
}
