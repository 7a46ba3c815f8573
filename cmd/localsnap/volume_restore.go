package main

import (
	"context"
	"fmt"
	"math"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/bytesize"
)

// namesakesPerPage is the size of a page in the search for a deleted volume. Few volumes have the same name.
const namesakesPerPage = 100

type volumeRestore struct {
	Path string `arg:"" help:"The volume's original path, or its path from localsnap volume list /RecycleBin."`
}

func (*volumeRestore) Help() string {
	return "The volume returns to its original path. For example:\n\n  localsnap volume restore /vol\n  localsnap volume restore /RecycleBin/vol-17"
}

func (c *volumeRestore) Run(ctx context.Context, a *access) error {
	restore := func(file string) error {
		return advise(tell(ctx, a, a.api.RestoreFile, client.RestoreFileRequest{User: a.User, File: file}), file)
	}
	file := c.Path
	err := restore(file)
	switch {
	case path.Dir(file) == fsm.RecycleBin:
	case client.Refused(err, client.NotExist):
		if file, err = a.findDeleted(ctx, c.Path, err); err == nil {
			err = restore(file)
		}
	case client.IsFinalRefusal(err):
		err = a.explainReusedName(ctx, file, err)
	}
	if err != nil {
		return err
	}
	return a.say(struct{ File string }{file}, "restored %s to its original path", file)
}

// explainReusedName names the volumes that were deleted from a path that something else has taken since. It returns
// refusal, which is about that other object, if there are none.
func (a *access) explainReusedName(ctx context.Context, original string, refusal error) error {
	files, _ := a.deletedLike(ctx, path.Base(original)) // the refusal remains true
	files = slices.DeleteFunc(files, func(f client.FileInfo) bool { return f.DeletedFrom != original })
	if len(files) == 0 {
		return refusal
	}

	return fmt.Errorf("%s exists again, so nothing was restored. Free the name with localsnap volume rename %s NEW-PATH, and restore the deleted volume before it is purged:%s",
		original, argument(original), restoreCommands(files))
}

// findDeleted returns the path in the recycle bin of the only volume that was deleted from original. Otherwise it
// returns an error that lists the volumes that may be meant, or wraps absent if there are none.
func (a *access) findDeleted(ctx context.Context, original string, absent error) (string, error) {
	files, err := a.deletedLike(ctx, path.Base(original))
	if err != nil {
		return "", err
	}
	var exact, namesakes []client.FileInfo
	for _, f := range files {
		if f.DeletedFrom == original {
			exact = append(exact, f)
		} else if hadName(f, path.Base(original)) {
			namesakes = append(namesakes, f)
		}
	}
	switch {
	case len(exact) == 1:
		return exact[0].File, nil
	case len(exact) > 1:
		return "", fmt.Errorf("several volumes were deleted from %s; choose one:%s", original, restoreCommands(exact))
	case len(namesakes) > 0:
		return "", fmt.Errorf("%w; the recycle bin has volumes of that name:%s", absent, restoreCommands(namesakes))
	}
	return "", fmt.Errorf("%w, and the recycle bin has no volume of that name", absent)
}

// deletedLike returns the part of the recycle bin that has all volumes with a name. The bin is sorted by name.
func (a *access) deletedLike(ctx context.Context, name string) (files []client.FileInfo, err error) {
	prefix := fsm.RecycleBin + "/" + trashPrefix(name)
	request := client.ListFileRequest{User: a.User, Dir: fsm.RecycleBin, After: prefix, Page: client.Page{Limit: namesakesPerPage}}
	for {
		page, err := get(ctx, a, a.api.ListFile, request)
		if err != nil {
			return nil, err
		}

		for _, f := range page.FileInfos {
			if !strings.HasPrefix(f.File, prefix) {
				return files, nil
			}
			files, request.After = append(files, f), f.File
		}
		if len(page.FileInfos) < namesakesPerPage {
			return files, nil
		}
	}
}

// trashPrefix returns how a name begins in the recycle bin, whatever the volume's ID. The longest ID truncates it most.
func trashPrefix(name string) string {
	longest := fsm.TrashName(name, math.MaxUint64)
	kept := longest[:strings.LastIndexByte(longest, '-')]
	if kept == name {
		return name + "-"
	}
	return kept
}

// hadName reports whether a volume had the name before its deletion.
func hadName(deleted client.FileInfo, name string) bool {
	id, err := strconv.ParseUint(deleted.File[strings.LastIndexByte(deleted.File, '-')+1:], 10, 64)
	return err == nil && path.Base(deleted.File) == fsm.TrashName(name, chunk.VolumeID(id))
}

// restoreCommands returns a line for each of the first deleted volumes, with the command that restores it.
func restoreCommands(deleted []client.FileInfo) string {
	const most = 20
	var lines strings.Builder
	for _, f := range deleted[:min(most, len(deleted))] {
		fmt.Fprintf(&lines, "\n  localsnap volume restore %s  # %s, created %s", argument(f.File), bytesize.Text(f.FileLength), timeText(f.Time))
	}
	if len(deleted) > most {
		fmt.Fprintf(&lines, "\nand %d more: localsnap volume list /RecycleBin", len(deleted)-most)
	}
	return lines.String()
}
