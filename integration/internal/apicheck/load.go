package main

import (
	"archive/zip"
	"errors"
	"fmt"
	"go/token"
	"go/types"
	"io/fs"
	"slices"
	"strings"

	"golang.org/x/exp/apidiff"
	"golang.org/x/tools/go/gcexportdata"
	"golang.org/x/tools/go/packages"
)

var errNoPackages = errors.New("it has no public packages")

func isPublic(path string) bool { return !slices.Contains(strings.Split(path, "/"), "internal") }

// loadModule returns the public packages below the current directory.
func loadModule() (*apidiff.Module, error) {
	all, err := packages.Load(&packages.Config{Mode: packages.NeedName | packages.NeedModule | packages.NeedTypes}, "./...")
	if err != nil {
		return nil, err
	}

	module := new(apidiff.Module)
	for _, p := range all {
		if len(p.Errors) > 0 {
			return nil, p.Errors[0]
		}
		if isPublic(p.PkgPath) {
			module.Path = p.Module.Path
			module.Packages = append(module.Packages, p.Types)
		}
	}
	if len(module.Packages) == 0 {
		return nil, errNoPackages
	}
	return module, nil
}

// readRelease returns the public packages of a release. Its file is a zip archive, with the module's path in
// "module", and each package's export data in "PATH.x".
func readRelease(file string) (*apidiff.Module, error) {
	archive, err := zip.OpenReader(file)
	if err != nil {
		return nil, err
	}
	defer archive.Close()

	name, err := fs.ReadFile(archive, "module")
	if err != nil {
		return nil, err
	}

	module := &apidiff.Module{Path: string(name)}
	for _, member := range archive.File {
		path, isPackage := strings.CutSuffix(member.Name, ".x")
		if !isPackage || !isPublic(path) {
			continue
		}
		p, err := readPackage(member, path)
		if err != nil {
			return nil, fmt.Errorf("package %s: %w", path, err)
		}
		module.Packages = append(module.Packages, p)
	}
	if len(module.Packages) == 0 { // an empty release would make every change look compatible
		return nil, errNoPackages
	}
	return module, nil
}

func readPackage(member *zip.File, path string) (*types.Package, error) {
	data, err := member.Open()
	if err != nil {
		return nil, err
	}
	defer data.Close()

	return gcexportdata.Read(data, token.NewFileSet(), make(map[string]*types.Package), path)
}
