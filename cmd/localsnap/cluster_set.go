package main

import (
	"cmp"
	"context"

	"github.com/localsnap/localsnap/api/client"
)

type clusterSet struct {
	Name        string   `placeholder:"NAME" help:"Name of the cluster in its messages."`
	RecycleTime interval `placeholder:"DURATION" help:"How long volumes that are deleted from now on stay in /RecycleBin: from 1h to 90d."`
}

func (*clusterSet) Help() string {
	return `A setting that is not given stays as it is. Without flags, the command shows the settings. For example:

  localsnap cluster set --name office --recycle-time 7d`
}

func (c *clusterSet) Run(ctx context.Context, a *access) error {
	var err error
	if request := (client.SetClusterRequest{Name: c.Name, RecycleTime: uint64(c.RecycleTime)}); request != (client.SetClusterRequest{}) {
		err = tell(ctx, a, a.api.SetCluster, request)
	}
	var now client.ClusterReply
	if err == nil {
		now, err = get(ctx, a, a.api.GetCluster, client.GetClusterRequest{})
	}
	if err != nil {
		return err
	}
	return a.say(now, "name: %s; recycle time: %v", cmp.Or(now.Name, "none"), interval(now.RecycleTime))
}
