// Apicheck fails if the module in the current directory breaks the Go API of a release. Each argument is a file
// that "apidiff -m -w" wrote at a release. Unlike that command, apicheck loads the module once for all releases.
package main

import (
	"errors"
	"fmt"
	"log"
	"os"
	"strings"

	"golang.org/x/exp/apidiff"
)

func main() {
	log.SetFlags(0)
	if err := check(os.Args[1:]); err != nil {
		log.Fatal(err)
	}
}

func check(files []string) error {
	if len(files) == 0 {
		return errors.New("name the file of at least one release")
	}
	current, err := loadModule()
	if err != nil {
		return fmt.Errorf("load the module: %w", err)
	}

	var failures []error
	for _, file := range files {
		release, err := readRelease(file)
		if err != nil {
			return fmt.Errorf("read %s: %w", file, err)
		}
		if broken := breakingChanges(release, current); len(broken) > 0 {
			failures = append(failures, fmt.Errorf("these changes are incompatible with %s:\n%s", file, strings.Join(broken, "\n")))
		}
	}
	return errors.Join(failures...)
}

// breakingChanges describes the changes that can break a program written against a release.
func breakingChanges(release, current *apidiff.Module) (messages []string) {
	for _, change := range apidiff.ModuleChanges(release, current).Changes {
		if !change.Compatible && !isNewFormat(change) {
			messages = append(messages, change.Message)
		}
	}
	return messages
}

// isNewFormat reports whether a change concerns a constant that names the newest format, whose value is meant to change.
func isNewFormat(change apidiff.Change) bool {
	return strings.Contains(change.Message, "/fsm.Format: value changed") ||
		strings.Contains(change.Message, "/store.Newest: value changed")
}
