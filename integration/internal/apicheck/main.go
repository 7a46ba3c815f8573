// Apicheck fails if the stable packages of the module in the current directory break the Go API of a release. Its
// argument is the record of that API. With -write, it creates the record instead. It also fails if package volumeio
// does not build for macOS or Windows.
package main

import (
	"errors"
	"flag"
	"fmt"
	"log"
	"strings"

	"golang.org/x/exp/apidiff"
)

func main() {
	log.SetFlags(0)
	write := flag.Bool("write", false, "record the current API")
	flag.Parse()
	if flag.NArg() != 1 {
		log.Fatal("usage: apicheck [-write] RECORD")
	}

	run := func(file string) error { return errors.Join(check(file), checkPortable()) }
	if *write {
		run = record
	}
	if err := run(flag.Arg(0)); err != nil {
		log.Fatal(err)
	}
}

func record(file string) error {
	current, err := loadStable()
	if err != nil {
		return err
	}
	return writeRecord(file, current)
}

func check(file string) error {
	current, err := loadStable()
	if err != nil {
		return err
	}
	release, err := readRecord(file)
	if err != nil {
		return fmt.Errorf("read %s: %w", file, err)
	}

	if broken := breakingChanges(release, current); len(broken) > 0 {
		return fmt.Errorf("these changes are incompatible with %s:\n%s", file, strings.Join(broken, "\n"))
	}
	return nil
}

// breakingChanges describes the changes that can break a program written against a release.
func breakingChanges(release, current *apidiff.Module) (messages []string) {
	for _, change := range apidiff.ModuleChanges(release, current).Changes {
		if !change.Compatible {
			messages = append(messages, change.Message)
		}
	}
	return messages
}
