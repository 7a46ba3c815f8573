package main

import (
	"slices"
	"strings"
)

// moveLeadingFlags turns a command line such as "--servers m1:5555 volume list" into "volume list --servers=m1:5555".
// The parser knows the connection flags only below the commands that use them.
func moveLeadingFlags(args []string) []string {
	flags, rest := cutLeadingFlags(args)
	if len(rest) == 0 || isFlag(rest[0]) { // there is no command
		return rest
	}

	end := slices.IndexFunc(rest, isFlag) // it precedes "--", and the command of a job
	if end < 0 {
		end = len(rest)
	}
	return slices.Concat(rest[:end], flags, rest[end:])
}

// cutLeadingFlags returns the connection flags and --json at the start of args, each as one word, and the other words.
func cutLeadingFlags(args []string) (flags, rest []string) {
	for len(args) > 0 {
		name, _, hasValue := strings.Cut(args[0], "=")
		selectsCluster := strings.HasPrefix(name, "--") && slices.Contains(connectionFlags, name[2:])
		switch {
		case name == "--json", selectsCluster && hasValue:
			flags, args = append(flags, args[0]), args[1:]
		case selectsCluster && len(args) > 1:
			flags, args = append(flags, name+"="+args[1]), args[2:]
		default:
			return flags, args
		}
	}
	return flags, nil
}

func isFlag(word string) bool { return strings.HasPrefix(word, "-") }
