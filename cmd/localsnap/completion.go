package main

import (
	"embed"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/alecthomas/kong"
)

type completionCmd struct {
	Shell string `arg:"" enum:"bash,zsh,fish" help:"One of ${enum}."`
}

func (*completionCmd) Help() string {
	return `The Debian package installs completions. Otherwise, add one of these lines to your shell's startup file:

  eval "$(localsnap completion bash)"      # ~/.bashrc
  eval "$(localsnap completion zsh)"       # ~/.zshrc, after compinit
  localsnap completion fish | source       # ~/.config/fish/config.fish`
}

// completions holds one script per shell. Each script calls completeCmd.
//
//go:embed completion
var completions embed.FS

func (c *completionCmd) Run(k *kong.Context) error {
	script, err := completions.ReadFile("completion/" + c.Shell)
	if err == nil {
		_, err = k.Stdout.Write(script)
	}
	return err
}

// completeCmd prints completions for the last word of a command line.
type completeCmd struct {
	Words []string `arg:"" optional:"" mayBeEmpty:""` // without the program's name
}

func (c *completeCmd) Run(k *kong.Context) error {
	_, err := io.WriteString(k.Stdout, strings.Join(complete(k.Model.Node, c.Words), ""))
	return err
}

// complete returns one line per completion of the last word.
func complete(node *kong.Node, words []string) (lines []string) {
	if len(words) == 0 {
		words = []string{""}
	}
	if len(words) > 1 {
		words = expandShortcut(words)
	}
	last := len(words) - 1
	var open *kong.Flag // flag whose value is the next word
	for _, word := range words[:last] {
		switch flag := flagOf(node, word); {
		case open != nil:
			open = nil
		case flag != nil && !flag.IsBool():
			open = flag
		default:
			node = childOf(node, word)
		}
	}
	offer := func(candidate string) {
		if strings.HasPrefix(candidate, words[last]) {
			lines = append(lines, fmt.Sprintln(candidate))
		}
	}
	switch {
	case open != nil && open.Enum != "":
		for _, value := range open.EnumSlice() {
			offer(value)
		}
	case open != nil:
	case strings.HasPrefix(words[last], "-"):
		for _, flag := range flagsOf(node) {
			offer("--" + flag.Name)
		}
	default:
		for _, child := range node.Children {
			if !child.Hidden {
				offer(child.Name)
			}
		}
		for _, arg := range node.Positional {
			if arg.Enum != "" {
				for _, value := range arg.EnumSlice() {
					offer(value)
				}
			}
		}
	}
	return lines
}

// childOf returns the subcommand named word, or node if there is none.
func childOf(node *kong.Node, word string) *kong.Node {
	for _, child := range node.Children {
		if child.Name == word || slices.Contains(child.Aliases, word) {
			return child
		}
	}
	return node
}

// flagsOf returns the flags of a command, or of its default subcommand if it has one.
func flagsOf(node *kong.Node) (flags []*kong.Flag) {
	if node.DefaultCmd != nil {
		node = node.DefaultCmd
	}
	for _, group := range node.AllFlags(true) {
		flags = append(flags, group...)
	}
	return flags
}

func flagOf(node *kong.Node, word string) *kong.Flag {
	for _, flag := range flagsOf(node) {
		if name, ok := strings.CutPrefix(word, "--"); ok && (name == flag.Name || slices.Contains(flag.Aliases, name)) {
			return flag
		}
	}
	return nil
}
