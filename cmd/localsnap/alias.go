package main

import (
	"slices"

	"github.com/alecthomas/kong"
)

// aliases maps a command name to the alias that it has in every command group.
var aliases = map[string]string{"list": "ls", "delete": "rm", "remove": "rm", "extend": "resize"}

// addAliases gives the commands below node their aliases.
func addAliases(node *kong.Node) {
	for _, child := range node.Children {
		if alias := aliases[child.Name]; alias != "" && childOf(node, alias) == node {
			child.Aliases = append(child.Aliases, alias)
		}
		addAliases(child)
	}
}

// shortcutsHelp describes expandShortcut.
const shortcutsHelp = "ls, rm and resize are aliases of list, delete or remove, and extend. Without a command group, they and mkdir act on volumes."

// expandShortcut turns a command line such as "ls /team" into "volume ls /team".
func expandShortcut(args []string) []string {
	if len(args) > 0 && slices.Contains([]string{"ls", "rm", "resize", "mkdir"}, args[0]) {
		return append([]string{"volume"}, args...)
	}
	return args
}

// commandPath returns the words that select a command, such as "localsnap volume list". Unlike
// kong's FullPath, it omits aliases.
func commandPath(node *kong.Node) string {
	if node.Parent == nil {
		return node.Name
	}
	return commandPath(node.Parent) + " " + node.Name
}
