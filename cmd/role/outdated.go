package role

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	// outdatedPeriod is the interval between a node's queries to systemd, and outdatedTimeout bounds one.
	outdatedPeriod  = time.Minute
	outdatedTimeout = 10 * time.Second
)

// watchOutdated keeps n.outdated current until ctx ends. It is separate from the reports, so that a slow
// systemd cannot make the node seem dead.
func (n *Node) watchOutdated(ctx context.Context) {
	if n.Manager != "systemd" {
		return
	}
	warned := false
	for pause := time.Duration(0); sleep.For(ctx, pause) == nil; pause = outdatedPeriod {
		units, err := queryOutdated(ctx)
		switch {
		case err == nil:
			n.outdated.Store(&units)
		case !warned && ctx.Err() == nil:
			warned = true
			n.log.Warn("cannot query systemd, so cluster restart cannot name this machine's outdated services", "err", err)
		}
	}
}

// queryOutdated returns the machine's other services that have run since before this program was installed.
func queryOutdated(ctx context.Context) ([]string, error) {
	program, err := os.Executable()
	if err != nil {
		return nil, err
	}
	var stat unix.Stat_t // a package sets the mtime to the time of its build, so use the ctime
	if err := unix.Stat(program, &stat); err != nil {
		return nil, fmt.Errorf("stat %s: %w", program, err)
	}
	ctx, cancel := context.WithTimeout(ctx, outdatedTimeout)
	defer cancel()
	show := exec.CommandContext(ctx, "systemctl", "show", "--property=Id,ActiveState,ActiveEnterTimestamp", "localsnap-disks.service", "localsnap-docker.service")
	show.Env, show.WaitDelay = []string{"TZ=UTC", "LC_ALL=C"}, time.Second
	shown, err := show.Output()
	if err != nil {
		return nil, fmt.Errorf("systemctl show: %w", err)
	}
	return startedBefore(string(shown), time.Unix(stat.Ctim.Unix()))
}

// startedBefore returns the active units in the output of systemctl show that started before a time.
// That output has whole seconds, so a start in the same second counts as later.
func startedBefore(shown string, installed time.Time) (units []string, err error) {
	for block := range strings.SplitSeq(shown, "\n\n") {
		unit := make(map[string]string)
		for line := range strings.SplitSeq(block, "\n") {
			name, value, _ := strings.Cut(line, "=")
			unit[name] = value
		}
		if unit["ActiveState"] != "active" {
			continue
		}
		started, err := time.Parse("Mon 2006-01-02 15:04:05 UTC", unit["ActiveEnterTimestamp"])
		if err != nil {
			return nil, fmt.Errorf("start of %s: %w", unit["Id"], err)
		}
		if started.Unix() < installed.Unix() {
			units = append(units, unit["Id"])
		}
	}
	return units, nil
}
