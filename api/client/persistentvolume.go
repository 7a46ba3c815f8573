package client

import (
	"context"
	"encoding/json"
)

// SetPersistentVolume records what Kubernetes needs to use a volume. Backups of a directory and standby sites
// carry the record.
func (c *Client) SetPersistentVolume(ctx context.Context, r SetPersistentVolumeRequest) error {
	record, err := json.Marshal(r.PersistentVolume)
	if err != nil {
		return err
	}
	return c.do(ctx, "SetPersistentVolume", struct{ User, File, Record string }{r.User, r.File, string(record)}, new(Reply))
}

// SetPersistentVolumeRequest is the request of [Client.SetPersistentVolume].
type SetPersistentVolumeRequest struct {
	User             string
	File             string
	PersistentVolume PersistentVolume
}

// PersistentVolume has the settings of a volume's PersistentVolume in Kubernetes.
type PersistentVolume struct {
	Name             string `json:",omitempty"` // of the PersistentVolume; empty until the controller has seen it
	Namespace, Claim string // of its PersistentVolumeClaim

	StorageClass    string   `json:",omitempty"` // the name of its StorageClass
	AttributesClass string   `json:",omitempty"` // the name of its VolumeAttributesClass
	AccessModes     []string `json:",omitempty"` // as Kubernetes names them
	Block           bool     `json:",omitempty"` // its volumeMode is Block
	FSType          string   `json:",omitempty"` // the type of its file system
	MountOptions    []string `json:",omitempty"` // the options with which nodes mount it
	ReadOnly        bool     `json:",omitempty"` // nodes attach it read-only

	// The driver's volume attributes. Encryption is a property of the volume itself.
	MkfsOptions   string `json:",omitempty"` // further options for mkfs
	Migratable    bool   `json:",omitempty"` // two nodes may attach it during a live migration
	ReplayJournal bool   `json:",omitempty"` // a node may write to a read-only claim to replay its journal

	// The Secrets of the node's calls, each as NAMESPACE/NAME.
	StageSecret   string `json:",omitempty"` // for NodeStageVolume
	PublishSecret string `json:",omitempty"` // for NodePublishVolume
	ExpandSecret  string `json:",omitempty"` // for NodeExpandVolume
}
