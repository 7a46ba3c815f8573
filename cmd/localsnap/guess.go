package main

import (
	"cmp"
	"strings"

	"github.com/alecthomas/kong"
)

// guesses maps the words that people try to the commands that they probably mean.
var guesses = map[string][]string{
	"restore": {"backup restore REPOSITORY VOLUME NEW-VOLUME", "snapshot rollback VOLUME@SNAPSHOT", "volume restore /RecycleBin/NAME"},
	"mount":   {"attach --fs ext4 --mount DIR VOLUME", "backup mount REPOSITORY VOLUME DIR"},
	"umount":  {"detach VOLUME"},
	"upgrade": {"cluster restart"},
	"health":  {"status", "doctor"},
	"user":    {"token create USER --invite", "token list"},

	"disk":         {"drive list", "attached"},
	"disk add":     {"drive add DEVICE"},
	"disk replace": {"drive replace DRIVE DEVICE"},
	"disk remove":  {"drive remove DRIVE", "detach VOLUME"},

	"node add":     {"node token NAME --address ADDRESS", "node join"},
	"node remove":  {"node retire NAME"},
	"node replace": {"node token NAME --replace --address ADDRESS"},
	"cluster init": {"node init"},

	"volume mount":     {"attach --fs ext4 --mount DIR VOLUME"},
	"volume attach":    {"attach VOLUME"},
	"volume umount":    {"detach VOLUME"},
	"volume detach":    {"detach VOLUME"},
	"volume clone":     {"clone create VOLUME NEW-VOLUME"},
	"volume snapshot":  {"snapshot create VOLUME@NAME"},
	"snapshot restore": {"snapshot rollback VOLUME@SNAPSHOT"},
	"token remove":     {"token revoke HASH"},
}

// usageHints has the text that ends the usage errors of a command which people mistake for another one.
var usageHints = map[string]string{
	"localsnap cluster join":  "; " + toAddMachine,
	"localsnap cluster leave": "; " + toRemoveMachine,
}

// synonyms maps a word to the one that stands for it in guesses.
var synonyms = map[string]string{"rm": "remove", "delete": "remove", "unmount": "umount", "disks": "disk"}

// guess returns the commands that a rejected command line probably means, or nil. They are only printed,
// because a wrong guess could destroy data.
func guess(root *kong.Node, args []string) []string {
	first, second := cmp.Or(synonyms[args[0]], args[0]), ""
	if len(args) > 1 {
		second = cmp.Or(synonyms[args[1]], args[1])
	}
	exists := childOf(root, args[0]) != root
	switch {
	case guesses[first+" "+second] != nil:
		return guesses[first+" "+second]
	case first == "volume" && second == "create" && len(args) == 3 && !strings.HasPrefix(args[2], "-"):
		return []string{"volume create " + argument("/"+strings.TrimPrefix(args[2], "/")) + " 10G"}
	case exists && strings.HasPrefix(second, "-"): // only a flag is wrong
		return nil
	case exists || guesses[first] != nil:
		return guesses[first]
	}
	var inGroups []string
	for _, group := range root.Children {
		if childOf(group, args[0]) != group {
			inGroups = append(inGroups, group.Name+" "+args[0])
		}
	}
	return inGroups[:min(len(inGroups), 5)]
}
