package page

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/fsm"
)

// A layout is the class and the replica count of a pool. A form offers them as one choice, because the
// possible counts depend on the class.
type layout struct {
	class    string
	replicas int
}

var layoutField = field{
	Name: "Layout", Label: "Class of drives, and replicas",
	Hint: "With 3 replicas, every write is on at least two drives. With 2, writes are on one drive while the other is down. With 1, a lost drive damages every volume. " +
		"A drive gets its class from localsnap drive add --class.",
}

// String returns the value of layoutField for l.
func (l layout) String() string { return fmt.Sprint(l.class, "/", l.replicas) }

// chosenLayout returns the layout in a submitted form.
func chosenLayout(form url.Values) (class string, replicas uint64, err error) {
	text := form.Get(layoutField.Name)
	class, count, _ := strings.Cut(text, "/")
	replicas, err = strconv.ParseUint(count, 10, 8)
	if err != nil || replicas == 0 {
		return "", 0, fmt.Errorf("invalid class and replica count %.64q: choose them from the list", text)
	}
	return class, replicas, nil
}

// offerLayouts fills in layoutField. current is the layout of the pool, or zero for a new pool.
func offerLayouts(ctx context.Context, v *visitor, form *actionView, current layout) error {
	reply, err := v.api.ListChunkservers(ctx, client.ListChunkserversRequest{})
	f := form.field(layoutField.Name)
	f.Value, f.Options = current.String(), layoutOptions(reply.Chunkservers, current)
	if len(f.Options) == 0 {
		form.Obstacle = "the cluster has no drives"
	}
	return err
}

// layoutOptions returns current, and each layout whose class has a drive and a machine for every replica. Replicas may
// share a machine only if the class is already on all machines. The default class and the most replicas come first.
func layoutOptions(chunkservers []client.Chunkserver, current layout) (options []option) {
	usable := slices.DeleteFunc(slices.Clone(chunkservers), func(c client.Chunkserver) bool { return c.Draining })
	classes := make(map[string][]client.Chunkserver)
	if current.class != "" {
		classes[current.class] = nil // it is offered even without drives
	}
	for _, c := range usable {
		class := cmp.Or(c.Class, defaultName)
		classes[class] = append(classes[class], c)
	}
	allMachines := countMachines(usable)
	for _, class := range slices.SortedFunc(maps.Keys(classes), byName(func(name string) string { return first(name == defaultName) + name })) {
		drives, machines := len(classes[class]), countMachines(classes[class])
		most := machines
		if machines == allMachines {
			most = drives
		}
		for replicas := fsm.MaxReplicas; replicas > 0; replicas-- {
			if l := (layout{class, replicas}); replicas <= most || l == current {
				label := fmt.Sprintf("%s, %s (on %s)", class, english.Plural(replicas, "replica", ""), english.Plural(machines, "node", ""))
				options = append(options, option{l.String(), label})
			}
		}
	}
	return options
}

// countMachines counts a chunkserver whose machine is not known yet as a machine of its own.
func countMachines(chunkservers []client.Chunkserver) int {
	machines := make(map[string]bool)
	for _, c := range chunkservers {
		machines[cmp.Or(c.Host, c.Address)] = true
	}
	return len(machines)
}
