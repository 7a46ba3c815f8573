package main

import (
	"context"
	"fmt"
	"io"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/bytesize"
)

type snapshotDiff struct {
	Base  snapshotName `arg:"" help:"Base snapshot, as VOLUME@NAME."`
	Other *source      `arg:"" optional:"" help:"Later snapshot or volume. Default: the current content of the base snapshot's volume."`
}

func (*snapshotDiff) Help() string {
	return `Lists every range written or discarded between the two, even if it was rewritten with the same bytes. No data is
read. After a rollback, and between a clone and its source, the list may include unchanged ranges, but it never
omits a changed one. For example:

  localsnap snapshot diff /vol@monday /vol@tuesday
  localsnap snapshot diff /vol@monday --json`
}

func (c *snapshotDiff) Run(ctx context.Context, a *access) error {
	if c.Other == nil {
		c.Other = &source{file: c.Base.file}
	}
	base, err := a.snapshot(ctx, c.Base)
	if err != nil {
		return err
	}
	request := client.ChangedRangesRequest{User: a.User, File: c.Other.file, Name: c.Other.name, Base: base.UUID}
	changed := []client.Range{}
	var page client.ChangedRangesReply
	for more := true; more; more = page.Next != 0 {
		if page, err = get(ctx, a, a.api.GetChangedRanges, request); err != nil {
			return advise(err, c.Other.String())
		}
		changed = append(changed, page.Ranges...)
		request.Offset, request.UUID = page.Next, page.UUID
	}
	return a.show(changed, func(w io.Writer) error {
		if err := printRanges(w, changed); err != nil {
			return err
		}
		var total uint64
		for _, r := range changed {
			total += r.Length
		}
		_, err := fmt.Fprintf(w, "%s of %s changed\n", bytesize.About(total), bytesize.Text(page.FileLength))
		return err
	})
}

func printRanges(w io.Writer, list []client.Range) error {
	return table(w, "OFFSET\tLENGTH", len(list), func(i int) row {
		return row{list[i].Offset, list[i].Length}
	})
}
