package client

import "context"

// SetCluster changes the cluster's settings. Only administrators may call it.
func (c *Client) SetCluster(ctx context.Context, r SetClusterRequest) error {
	return c.do(ctx, "SetCluster", r, new(Reply))
}

// GetCluster returns those settings. Only administrators may call it.
func (c *Client) GetCluster(ctx context.Context, r GetClusterRequest) (ClusterReply, error) {
	return get[ClusterReply](ctx, c, "GetCluster", r)
}

// SetClusterRequest is the request of [Client.SetCluster]. A zero field changes nothing.
type SetClusterRequest struct {
	Name        string // that messages give the cluster
	RecycleTime uint64 // seconds for which later deletions stay in /RecycleBin: from an hour to 90 days
}

// GetClusterRequest is the request of [Client.GetCluster]. It has no parameters.
type GetClusterRequest struct{}

// ClusterReply is the reply of [Client.GetCluster]. Its fields are as in [SetClusterRequest].
type ClusterReply struct {
	Reply
	Name        string `json:",omitempty"` // the cluster's name in messages
	RecycleTime uint64 // seconds for which a deleted volume stays in /RecycleBin
}
