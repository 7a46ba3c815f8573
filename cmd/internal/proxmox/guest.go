package proxmox

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/localsnap/localsnap/cmd/internal/disk"
)

// A guest is a virtual machine or a container.
type guest struct {
	id        uint32
	node      string // has its configuration; empty if there is no such guest
	migrating bool   // the configuration has "lock: migrate"
}

// guests are those that have a claim to one volume. Proxmox lets any guest use any disk of a shared
// storage, whatever the ID in its name.
type guests struct {
	users      []guest // their configurations name the volume; sorted by ID
	nominal    guest   // its ID is in the volume's name
	unplugged  bool    // the nominal guest lists the volume as unusedN
	unreadable error   // if it is set, the other fields are incomplete
}

// readTries is how often the configurations are read while some of them move, as in an HA recovery.
const readTries = 5

func (s *Storage) readGuests(v volume) guests {
	for try := 1; ; try++ {
		found, err := s.scanGuests(v)
		if !errors.Is(err, fs.ErrNotExist) || try == readTries {
			found.unreadable = err
			return found
		}
	}
}

func (s *Storage) scanGuests(v volume) (guests, error) {
	found := guests{nominal: guest{id: v.guest}}
	var list struct {
		IDs map[uint32]struct{ Node, Type string }
	}
	if err := readJSON(filepath.Join(s.Config, ".vmlist"), &list); err != nil {
		return found, err
	}
	reference := s.referenceTo(v)
	for _, id := range slices.Sorted(maps.Keys(list.IDs)) {
		g, folder := guest{id: id, node: list.IDs[id].Node}, list.IDs[id].Type
		if folder == "qemu" {
			folder = "qemu-server"
		}
		text, err := os.ReadFile(filepath.Join(s.Config, "nodes", g.node, folder, fmt.Sprint(id, ".conf")))
		if err != nil {
			return found, fmt.Errorf("read the configuration of guest %d: %w", id, err)
		}
		c := parseConfig(string(text), reference)
		g.migrating = c.lock == "migrate"
		if c.uses {
			found.users = append(found.users, g)
		}
		if id == v.guest {
			found.nominal, found.unplugged = g, c.unused
		}
	}
	return found, nil
}

// referenceTo returns a pattern for the values that name a volume: by its ID, with or without the
// template of a linked clone, or by the path of its disk.
func (s *Storage) referenceTo(v volume) *regexp.Regexp {
	id := regexp.QuoteMeta(s.ID) + `:(base-[\w.-]+/)?` + regexp.QuoteMeta(v.name)
	device := regexp.QuoteMeta(disk.Disk{Name: disk.NameOf(v.path)}.Path())
	const separator = `[^\w./-]`
	return regexp.MustCompile(`(^|` + separator + `)(` + id + `|` + device + `)(` + separator + `|$)`)
}

// config is the part of a guest's configuration that concerns one volume.
type config struct {
	lock   string
	uses   bool // the running guest may use the volume
	unused bool // an unusedN entry names it
}

// parseConfig ignores the sections of snapshots. Two other kinds of section count: a disk is pending
// while it is being plugged in, and a special section lists the fleecing images.
func parseConfig(text string, reference *regexp.Regexp) (c config) {
	inSnapshot := false
	for line := range strings.Lines(text) {
		key, value, _ := strings.Cut(strings.TrimSpace(line), ":")
		switch {
		case strings.HasPrefix(key, "["):
			inSnapshot = !slices.Contains([]string{"[pending]", "[pve", "[special"}, strings.ToLower(key)) // containers have [pve:pending]
		case inSnapshot, strings.HasPrefix(key, "#"), key == "description":
		case key == "lock":
			c.lock = strings.TrimSpace(value)
		case !reference.MatchString(value):
		case strings.HasPrefix(key, "unused"):
			c.unused = true
		default:
			c.uses = true
		}
	}
	return c
}

// owners returns the users or, while no configuration names the volume, the nominal guest.
func (g guests) owners() []guest {
	if len(g.users) == 0 {
		return []guest{g.nominal}
	}
	return g.users
}

// principal returns the guest whose data the volume holds. If several name it, the nominal one
// usually never runs, and exists only to retain the disk.
func (g guests) principal() guest {
	for _, user := range g.users {
		if user.id != g.nominal.id {
			return user
		}
	}
	return g.nominal
}
