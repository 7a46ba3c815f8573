package claims

import (
	"fmt"
	"path"
	"strings"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/kubernetes/csi"
)

// persistentVolume has the fields of that Kubernetes object which are recorded.
type persistentVolume struct {
	APIVersion string `json:"apiVersion"`
	Kind       string `json:"kind"`
	Metadata   struct {
		Name string `json:"name"`
	} `json:"metadata"`
	Spec struct {
		ClaimRef        reference         `json:"claimRef"`
		ReclaimPolicy   string            `json:"persistentVolumeReclaimPolicy"`
		StorageClass    string            `json:"storageClassName"`
		AttributesClass string            `json:"volumeAttributesClassName,omitempty"`
		Capacity        map[string]string `json:"capacity"`
		AccessModes     []string          `json:"accessModes"`
		VolumeMode      string            `json:"volumeMode"`
		MountOptions    []string          `json:"mountOptions,omitempty"`
		CSI             struct {
			Driver        string            `json:"driver"`
			VolumeHandle  string            `json:"volumeHandle"`
			FSType        string            `json:"fsType,omitempty"`
			ReadOnly      bool              `json:"readOnly,omitempty"`
			Attributes    map[string]string `json:"volumeAttributes,omitempty"`
			StageSecret   reference         `json:"nodeStageSecretRef,omitzero"`
			PublishSecret reference         `json:"nodePublishSecretRef,omitzero"`
			ExpandSecret  reference         `json:"nodeExpandSecretRef,omitzero"`
		} `json:"csi"`
	} `json:"spec"`
	Status struct {
		Phase string `json:"phase"`
	} `json:"status,omitzero"`
}

// A reference names an object in a namespace. It has no UID: with that of a deleted claim, Kubernetes would
// release the PersistentVolume at once.
type reference struct {
	Namespace string `json:"namespace"`
	Name      string `json:"name"`
}

func (r reference) String() string { return path.Join(r.Namespace, r.Name) }

func parseReference(text string) reference {
	namespace, name, _ := strings.Cut(text, "/")
	return reference{namespace, name}
}

// The volume attributes that the driver reads.
const (
	keyMkfs       = "mkfsOptions"
	keyMigratable = "migratable"
	keyReplay     = "replayJournal"
	keyEncrypted  = "encrypted"
)

func (v persistentVolume) record() client.PersistentVolume {
	spec, source := v.Spec, v.Spec.CSI
	return client.PersistentVolume{
		Name: v.Metadata.Name, Namespace: spec.ClaimRef.Namespace, Claim: spec.ClaimRef.Name,
		StorageClass: spec.StorageClass, AttributesClass: spec.AttributesClass, AccessModes: spec.AccessModes,
		Block: spec.VolumeMode == "Block", FSType: source.FSType, MountOptions: spec.MountOptions, ReadOnly: source.ReadOnly,
		MkfsOptions: source.Attributes[keyMkfs], Migratable: source.Attributes[keyMigratable] == "true", ReplayJournal: source.Attributes[keyReplay] == "true",
		StageSecret: source.StageSecret.String(), PublishSecret: source.PublishSecret.String(), ExpandSecret: source.ExpandSecret.String(),
	}
}

// newPersistentVolume returns the object for a volume with a record. Its policy is Retain, so that Kubernetes never
// deletes the recovered data.
func newPersistentVolume(f client.FileInfo, r client.PersistentVolume) (v persistentVolume) {
	v.APIVersion, v.Kind, v.Metadata.Name = "v1", "PersistentVolume", r.Name
	spec, source := &v.Spec, &v.Spec.CSI
	spec.ClaimRef, spec.ReclaimPolicy = reference{r.Namespace, r.Claim}, "Retain"
	spec.StorageClass, spec.AttributesClass = r.StorageClass, r.AttributesClass
	spec.Capacity = map[string]string{"storage": quantity(f.Usable())}
	spec.AccessModes, spec.MountOptions, spec.VolumeMode = r.AccessModes, r.MountOptions, "Filesystem"
	if r.Block {
		spec.VolumeMode = "Block"
	}
	source.Driver, source.VolumeHandle, source.FSType, source.ReadOnly = csi.Name, f.File, r.FSType, r.ReadOnly
	source.StageSecret, source.PublishSecret, source.ExpandSecret = parseReference(r.StageSecret), parseReference(r.PublishSecret), parseReference(r.ExpandSecret)
	source.Attributes = make(map[string]string)
	if r.MkfsOptions != "" {
		source.Attributes[keyMkfs] = r.MkfsOptions
	}
	for key, on := range map[string]bool{keyMigratable: r.Migratable, keyReplay: r.ReplayJournal, keyEncrypted: f.Encrypted} {
		if on {
			source.Attributes[key] = "true"
		}
	}
	return v
}

// quantity formats a number of bytes for Kubernetes.
func quantity(bytes uint64) string {
	if bytes%(1<<30) == 0 {
		return fmt.Sprint(bytes>>30, "Gi")
	}
	return fmt.Sprint(bytes)
}
