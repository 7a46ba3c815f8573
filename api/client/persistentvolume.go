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

	StorageClass    string   `json:",omitempty"`
	AttributesClass string   `json:",omitempty"`
	AccessModes     []string `json:",omitempty"` // as Kubernetes names them
	Block           bool     `json:",omitempty"` // its volumeMode is Block
	FSType          string   `json:",omitempty"`
	MountOptions    []string `json:",omitempty"`
	ReadOnly        bool     `json:",omitempty"`

	// The driver's volume attributes. Encryption is a property of the volume itself.
	MkfsOptions   string `json:",omitempty"`
	Migratable    bool   `json:",omitempty"`
	ReplayJournal bool   `json:",omitempty"`

	// The Secrets of the node's calls, each as NAMESPACE/NAME.
	StageSecret   string `json:",omitempty"`
	PublishSecret string `json:",omitempty"`
	ExpandSecret  string `json:",omitempty"`
}
