package main

import (
	"cmp"
	"iter"
	"reflect"
	"slices"
	"strings"
)

// Building the parser for all commands would take most of the time of a short command. The functions in this file
// return patterns for kong.IgnoreFields, so that a command line pays only for the commands that it can reach.

// unusedFields returns patterns for the fields that a command line does not need.
func unusedFields(args []string) []string {
	isAll := func(arg string) bool { return strings.HasPrefix(arg, "--all") }
	switch first := args[0]; {
	case first == "help" && slices.ContainsFunc(args, isAll):
		return nil
	case first == "complete" && len(args) > 2:
		return commandsOtherThan(first, expandShortcut(args[1:])[0])
	case first == "complete": // of a command's name
		return fieldsOfCommandsOtherThan(first)
	case len(args) == 1 && slices.Contains([]string{"--help", "-h", "--version"}, first):
		return commandsOtherThan()
	default:
		return commandsOtherThan(first)
	}
}

// commandsOtherThan matches all commands but the named ones. It matches none if a name is unknown, because
// the error then suggests a similar command.
func commandsOtherThan(names ...string) []string {
	var others []string
	unknown := slices.Clone(names)
	for name, field := range commandFields() {
		unknown = slices.DeleteFunc(unknown, func(n string) bool { return n == name })
		if !slices.Contains(names, name) {
			others = append(others, field.Name)
		}
	}

	if len(unknown) > 0 {
		return nil
	}
	return []string{`^commands\.(` + strings.Join(others, "|") + `)$`}
}

// fieldsOfCommandsOtherThan matches the flags, arguments and subcommands of all commands but one.
func fieldsOfCommandsOtherThan(kept string) []string {
	var types []string
	for name, field := range commandFields() {
		if name != kept {
			types = append(types, field.Type.Name())
		}
	}
	return []string{`^(` + strings.Join(types, "|") + `)\.`}
}

// commandFields iterates over the commands by name. A command whose name has several words needs the tag "name".
func commandFields() iter.Seq2[string, reflect.StructField] {
	return func(yield func(string, reflect.StructField) bool) {
		for field := range reflect.TypeFor[commands]().Fields() {
			_, isCommand := field.Tag.Lookup("cmd")
			if isCommand && !yield(cmp.Or(field.Tag.Get("name"), strings.ToLower(field.Name)), field) {
				return
			}
		}
	}
}
