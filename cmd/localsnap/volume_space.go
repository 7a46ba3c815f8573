package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/bytesize"
	"github.com/localsnap/localsnap/internal/sleep"
)

type volumeSpace struct {
	Path string `arg:"" help:"Volume path."`
}

func (*volumeSpace) Help() string {
	return `HAS is the data that a snapshot references. FREES is the space freed by deleting only that snapshot; the rest is
shared with other snapshots or the volume. CURRENT is the part shared with the volume. Sizes count one replica: the
drives store as many as the volume's pool specifies. For example:

  localsnap volume space /vol`
}

// measuring is how long to wait for a new leader to collect space usage.
const measuring = 10 * time.Second

// measured polls the volume's space usage until the leader reports it or measuring elapses.
func (c *volumeSpace) measured(ctx context.Context, a *access) (reply client.SpaceReply, err error) {
	began := time.Now()
	err = sleep.Poll(ctx, waitPoll, func() (done bool, err error) {
		reply, err = get(ctx, a, a.api.GetSpace, client.SpaceRequest{User: a.User, File: c.Path})
		return reply.Space != nil || time.Since(began) > measuring, err
	})
	return reply, err
}

func (c *volumeSpace) Run(ctx context.Context, a *access) error {
	reply, err := c.measured(ctx, a)
	if err != nil {
		return advise(err, c.Path)
	}
	if reply.Space == nil {
		return errors.New("space usage is not available yet: retry in a minute, and check that no drive is down or outdated: localsnap doctor")
	}
	return a.show(reply.VolumeSpace, func(w io.Writer) error {
		if len(reply.Snapshots) > 0 {
			if err := printSpace(w, c.Path, reply.Snapshots); err != nil {
				return err
			}
		}
		_, err := fmt.Fprintln(w, plain(spaceText(c.Path, reply.VolumeSpace)))
		return err
	})
}

func printSpace(w io.Writer, path string, list []client.SnapshotSpace) error {
	return table(w, "SNAPSHOT\tHAS\tFREES\tCURRENT\tCLONES\tCREATED", len(list), func(i int) row {
		s := list[i]
		name := path + "@" + s.Name
		if s.Name == "" {
			name = "(for a clone)"
		}
		return row{name, bytesize.About(s.Used), bytesize.About(s.Free()), bytesize.About(s.Current), s.Clones, timeText(s.Time)}
	})
}

// spaceText summarizes the space usage of a volume.
func spaceText(path string, s client.VolumeSpace) string {
	lines := []string{fmt.Sprintf("%s uses %s: %s for current data, %s for snapshots only",
		path, bytesize.About(s.Space.Used), bytesize.About(s.Now.Used), bytesize.About(s.Space.Used-min(s.Space.Used, s.Now.Used)))}
	if s.Space.Shared > 0 {
		lines = append(lines, fmt.Sprintf("%s of that is shared with its clones or its source", bytesize.About(s.Space.Shared)))
	}
	if s.Parent != nil {
		lines = append(lines, fmt.Sprintf("unwritten blocks are read from %s@%s", s.Parent.File, s.Parent.Name))
	}
	if age := time.Duration(s.Space.Age) * time.Microsecond; age > time.Minute {
		lines = append(lines, fmt.Sprintf("measured %v ago; usage is not updated while a drive is down", age.Round(time.Minute)))
	}
	return strings.Join(lines, "\n")
}
