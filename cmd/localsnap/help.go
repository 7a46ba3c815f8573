package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/alecthomas/kong"
)

// overviewHelp lists the everyday commands in the order in which people need them. It fits a screen of 80 by 24.
const overviewHelp = `localsnap stores replicated block volumes, with snapshots, clones and backups.
Get a cluster:
  dev        Try one on this machine, in one process
  node       Create one, and add or retire its machines
  login      Use one that an administrator has invited you to

Use volumes:
  volume     Create, list, extend, import and delete volumes
  attach     Use a volume as a disk of this machine, until you detach it
  run        Give a CI job a disk of its own, and save its result
  snapshot   Take snapshots, and roll back to them
  clone      Copy a volume or a snapshot instantly
  schedule   Take snapshots regularly
  backup     Back up to a directory or S3, and restore

Look after the cluster:
  status     Show its health, capacity and activity
  doctor     Find faults, and what to do about them
  notify     Get a message when data is at risk
  drive      Add, replace and remove drives
  token      Give other people access
  cluster    Restart it after an upgrade

"localsnap help COMMAND" explains a command. "localsnap help --all" lists all.
`

const connectionHelp = `Commands find their cluster by themselves. They use the first of these that exists: the one that flags or variables name,
the server on this machine, localsnap dev, the cluster that this machine has joined, and the one saved by localsnap login.
These flags can stand before or after the command.`

// connectionFlags are the flags of access that each command's help leaves to the topic "connection".
var connectionFlags = []string{"servers", "user", "tls", "token-file", "socket", "timeout"}

type helpCmd struct {
	Command []string `arg:"" optional:"" help:"Command to describe, such as volume create, or the topic connection."`
	All     bool     `help:"List all commands, also those for experts and services."`
}

func (c *helpCmd) Run(ctx context.Context, k *kong.Context) error {
	var h helpText
	switch {
	case c.All:
		h.definitions("Commands", allCommands(k.Model.Node))
		h.prose(k.Model.Help)
	case slices.Equal(c.Command, []string{"connection"}):
		h.prose(connectionHelp)
		h.definitions("Flags", sharedFlags())
	default:
		return run(ctx, append(c.Command, "--help"), k.Stdout, k.Stderr)
	}
	return h.print(k.Stdout)
}

// allCommands lists the commands below node that do something themselves.
func allCommands(node *kong.Node) (list []definition) {
	for _, leaf := range node.Leaves(true) {
		list = append(list, definition{strings.TrimPrefix(commandPath(leaf), "localsnap "), leaf.Help})
	}
	return list
}

// sharedFlags describes the connectionFlags.
func sharedFlags() []definition {
	flags := kong.Must(new(access)).Model.Flags
	return flagDefinitions(slices.DeleteFunc(flags, func(f *kong.Flag) bool { return !slices.Contains(connectionFlags, f.Name) }))
}

// printHelp answers --help. It begins with what most readers want: the purpose, an example, and the command's own flags.
func printHelp(_ kong.HelpOptions, k *kong.Context) error {
	node := k.Selected()
	if node == nil {
		_, err := io.WriteString(k.Stdout, overviewHelp)
		return err
	}
	var h helpText
	example, details := cutExample(node)
	h.prose(node.Help)
	h.prose(example)
	if node.Leaf() {
		h.usage(node)
	} else {
		h.subcommands(node)
	}
	h.prose(details)
	return h.print(k.Stdout)
}

func (h *helpText) usage(node *kong.Node) {
	line := "Usage: " + commandPath(node)
	var arguments []definition
	for _, arg := range node.Positional {
		line += " " + arg.Summary()
		arguments = append(arguments, definition{arg.ShortSummary(), arg.Help})
	}
	h.prose(line + " [flags]")
	h.definitions("Arguments", arguments)
	var all []definition
	for n := node; n.Parent != nil; n = n.Parent {
		all = append(all, flagDefinitions(n.Flags)...)
	}
	shared := sharedFlags()
	own := slices.DeleteFunc(slices.Clone(all), func(d definition) bool { return slices.Contains(shared, d) })
	if len(all)-len(own) < len(shared) { // a service has some flags of the same name
		h.definitions("Flags", all)
		return
	}
	h.definitions("Flags", own)
	h.prose("For the flags that select a cluster and a user: localsnap help connection")
}

// subcommands lists the commands of a group. Those with the tag "advanced" appear only in help --all,
// because services call them, or other commands have superseded them.
func (h *helpText) subcommands(group *kong.Node) {
	var list []definition
	for _, child := range group.Children {
		if !child.Hidden && !child.Tag.Has("advanced") {
			list = append(list, commandDefinition(child))
		}
	}
	h.prose("Usage: " + commandPath(group) + " <command>")
	h.definitions("Commands", list)
}

func commandDefinition(node *kong.Node) definition {
	return definition{strings.Join(append([]string{node.Name}, node.Aliases...), ", "), node.Help}
}

func flagDefinitions(flags []*kong.Flag) (list []definition) {
	for _, f := range flags {
		if f.Hidden {
			continue
		}
		text := f.Help
		if f.Required {
			text += " Required."
		}
		if f.Default != "" && !strings.Contains(text, "Default") {
			text += " Default: " + f.Default + "."
		}
		for _, alias := range f.Aliases {
			if !strings.Contains(text, "--"+alias) {
				text += " Alias: --" + alias + "."
			}
		}
		list = append(list, definition{f.String(), text})
	}
	return list
}

// addExamples completes the help of the commands below node that have the tag "example". Its value holds the arguments.
func addExamples(node *kong.Node) {
	for _, leaf := range node.Leaves(false) {
		if leaf.Tag.Has("example") {
			leaf.Detail = strings.TrimSpace(fmt.Sprintf("%s\n\nFor example:\n\n  %s %s", leaf.Detail, commandPath(leaf), leaf.Tag.Get("example")))
		}
	}
}

// cutExample divides a command's long help into its first example, with the sentence that introduces that, and the rest.
func cutExample(node *kong.Node) (example, rest string) {
	paragraphs := strings.Split(node.Detail, "\n\n")
	i := slices.IndexFunc(paragraphs, func(p string) bool { return isVerbatim(p) && strings.Contains(p, "localsnap ") })
	if i < 1 {
		return "", node.Detail
	}
	before := strings.ReplaceAll(paragraphs[i-1], "\n", " ")
	if start := strings.LastIndex(before, "For example"); start >= 0 {
		example = before[start:] + "\n\n" + paragraphs[i]
		return example, strings.Join(slices.Replace(paragraphs, i-1, i+1, before[:start]), "\n\n")
	}
	// This example continues the text before it.
	return strings.Join(paragraphs[:i+1], "\n\n"), strings.Join(paragraphs[i+1:], "\n\n")
}
