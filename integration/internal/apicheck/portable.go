package main

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/tools/go/packages"
)

// portablePackage must build on otherSystems, with its example.
const portablePackage = "./api/volumeio"

var otherSystems = []struct{ os, arch string }{{"darwin", "arm64"}, {"windows", "amd64"}}

// checkPortable checks the types of portablePackage, its tests and all their dependencies for the other systems.
// A build would find the same errors, but would spend a minute on each system's standard library.
func checkPortable() error {
	for _, system := range otherSystems {
		roots, err := packages.Load(&packages.Config{
			Mode:  packages.LoadAllSyntax,
			Env:   append(os.Environ(), "GOOS="+system.os, "GOARCH="+system.arch, "CGO_ENABLED=0"),
			Tests: true,
		}, portablePackage)

		for p := range packages.Postorder(roots) {
			for _, fault := range p.Errors {
				err = errors.Join(err, fault)
			}
		}
		if err != nil {
			return fmt.Errorf("%s does not build for %s: %w", portablePackage, system.os, err)
		}
	}
	return nil
}
