package main

import (
	"cmp"
	"context"
	"fmt"
	"io"

	"github.com/localsnap/localsnap/api/bytesize"
	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/fsm"
)

type driveCmd struct {
	List driveList `cmd:"" help:"List the drives of all nodes, with their use and state."`
}

type driveList struct {
	access `embed:""`
}

func (*driveList) Help() string {
	return `A drive's name, such as m3:2, is permanent. Its device can change with a reboot. Separate roles and nodes of older
versions do not report their drives, which are then named after their host and chunkserver ID, such as m3:c6. For example:

  localsnap drive list`
}

func (*driveList) Run(ctx context.Context, a *access) error {
	reply, err := get(ctx, a, a.api.ListNodes, client.ListNodesRequest{})
	if err != nil {
		return err
	}
	drives, nodes := []client.Drive{}, []string{}
	for _, n := range reply.Nodes {
		for _, d := range n.Drives {
			drives, nodes = append(drives, d), append(nodes, n.Name)
		}
	}
	return a.show(drives, func(w io.Writer) error {
		return table(w, "DRIVE\tNODE\tDEVICE\tMODEL\tSERIAL\tCLASS\tUSED\tFREE\tSTATE\tLAST ERROR", len(drives), func(i int) row {
			d := drives[i]
			used, free := "-", "-"
			if d.Used+d.Free > 0 {
				used, free = bytesize.About(d.Used), bytesize.About(d.Free)
			}
			return row{
				d.Name, nodes[i], driveDevice(d), cmp.Or(d.Model, "-"), cmp.Or(d.Serial, "-"), cmp.Or(d.Class, fsm.DefaultClass),
				used, free, driveState(d), cmp.Or(d.LastError, "-"),
			}
		})
	})
}

func driveDevice(d client.Drive) string {
	device := cmp.Or(d.Device, d.Dir, "-")
	if d.System {
		return device + " (system)"
	}
	return device
}

func driveState(d client.Drive) string {
	if d.Waiting != "" {
		return fmt.Sprintf("%s: %s", d.State, d.Waiting)
	}
	return string(d.State)
}
