package main

import (
	"archive/zip"
	"bytes"
	"errors"
	"fmt"
	"go/token"
	"go/types"
	"os"

	"golang.org/x/exp/apidiff"
	"golang.org/x/tools/go/gcexportdata"
)

// A record is a zip archive. Its comment is the module's path. Each member has the import path of a package as its
// name, and contains the package's export data.

func writeRecord(file string, module *apidiff.Module) error {
	var content bytes.Buffer
	archive := zip.NewWriter(&content)
	for _, p := range module.Packages {
		member, err := archive.Create(p.Path())
		if err != nil {
			return err
		}
		if err := gcexportdata.Write(member, token.NewFileSet(), p); err != nil {
			return fmt.Errorf("package %s: %w", p.Path(), err)
		}
	}

	if err := errors.Join(archive.SetComment(module.Path), archive.Close()); err != nil {
		return err
	}
	return os.WriteFile(file, content.Bytes(), 0o644)
}

func readRecord(file string) (*apidiff.Module, error) {
	archive, err := zip.OpenReader(file)
	if err != nil {
		return nil, err
	}
	defer archive.Close()

	module := &apidiff.Module{Path: archive.Comment}
	for _, member := range archive.File {
		p, err := readPackage(member)
		if err != nil {
			return nil, fmt.Errorf("package %s: %w", member.Name, err)
		}
		module.Packages = append(module.Packages, p)
	}

	if len(module.Packages) == 0 { // an empty record would make every change look compatible
		return nil, errors.New("it has no packages")
	}
	return module, nil
}

func readPackage(member *zip.File) (*types.Package, error) {
	data, err := member.Open()
	if err != nil {
		return nil, err
	}
	defer data.Close()

	return gcexportdata.Read(data, token.NewFileSet(), make(map[string]*types.Package), member.Name)
}
