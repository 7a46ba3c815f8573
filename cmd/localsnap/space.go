package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/bytesize"
	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/sleep"
)

type volumeSpace struct {
	Path string `arg:""`
}

func (*volumeSpace) Help() string {
	return `FREES is what comes free when just that snapshot is deleted. The rest of what it HAS is also in other snapshots or
in the volume, which still has what is under CURRENT. Data counts once; the disks keep it in three copies. For example:

  localsnap volume space /vol`
}

// measuring is how long a new leader is given to find out what a volume takes.
const measuring = 10 * time.Second

// measured asks what the volume takes, until the leader knows it or has had its time.
func (c *volumeSpace) measured(ctx context.Context, a *access) (client.SpaceReply, error) {
	for began := time.Now(); ; {
		reply, err := get(ctx, a, a.api.GetSpace, client.SpaceRequest{User: a.User, File: c.Path})
		if err != nil || reply.Space != nil || time.Since(began) > measuring {
			return reply, err
		}
		if err := sleep.For(ctx, waitPoll); err != nil {
			return reply, err
		}
	}
}

func (c *volumeSpace) Run(ctx context.Context, a *access) error {
	reply, err := c.measured(ctx, a)
	if err != nil {
		return advise(err, c.Path)
	}
	if reply.Space == nil {
		return errors.New("it is not known yet what volumes take: ask again in a minute, and see that no chunkserver is down or of an older version: localsnap chunkserver list")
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
	return table(w, "SNAPSHOT\tHAS\tFREES\tCURRENT\tCLONES\tCREATED", len(list), func(i int) string {
		s := list[i]
		name := path + "@" + s.Name
		if s.Name == "" {
			name = "(for a clone)"
		}
		return fmt.Sprintf("%s\t%s\t%s\t%s\t%d\t%s", name, bytesize.About(s.Used), bytesize.About(s.Free()), bytesize.About(s.Current), s.Clones, timeText(s.Time))
	})
}

// spaceText says what a volume takes in all.
func spaceText(path string, s client.VolumeSpace) string {
	lines := []string{fmt.Sprintf("%s takes %s: %s for what it has now, %s for what only snapshots have",
		path, bytesize.About(s.Space.Used), bytesize.About(s.Now.Used), bytesize.About(s.Space.Used-min(s.Space.Used, s.Now.Used)))}
	if s.Space.Shared > 0 {
		lines = append(lines, fmt.Sprintf("%s of that is also in clones, or in what it was cloned from", bytesize.About(s.Space.Shared)))
	}
	if s.Parent != nil {
		lines = append(lines, fmt.Sprintf("what it lacks it reads from %s@%s", s.Parent.File, s.Parent.Name))
	}
	if age := time.Duration(s.Space.Age) * time.Microsecond; age > time.Minute {
		lines = append(lines, fmt.Sprintf("this was so %v ago; a chunkserver that is down keeps newer figures from being known", age.Round(time.Minute)))
	}
	return strings.Join(lines, "\n")
}
