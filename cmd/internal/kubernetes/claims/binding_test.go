package claims

import (
	"slices"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// The notes state each value that Kubernetes compares before it honors a reservation.
func TestNotesSayWhichClaimsBind(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		file client.FileInfo
		want string
	}{
		"grown": {
			client.FileInfo{FileLength: 20 << 30, PersistentVolume: &client.PersistentVolume{Name: "pvc-1", AccessModes: []string{"ReadWriteOncePod"}}},
			"storage at most 20Gi, accessModes ReadWriteOncePod, volumeMode Filesystem, no volumeAttributesClassName",
		},
		"with a class": {
			client.FileInfo{FileLength: 1 << 30, PersistentVolume: &client.PersistentVolume{Name: "pvc-1", AttributesClass: "silver"}},
			"storage at most 1Gi, accessModes ReadWriteOnce, volumeMode Filesystem, volumeAttributesClassName silver",
		},
		"encrypted block device of an exact size": {
			client.FileInfo{
				FileLength: client.WithHeader(300<<20, true), Encrypted: true,
				PersistentVolume: &client.PersistentVolume{Block: true, AccessModes: []string{"ReadWriteOnce", "ReadOnlyMany"}},
			},
			"storage at most 314572800, accessModes ReadWriteOnce or ReadOnlyMany, volumeMode Block, no volumeAttributesClassName",
		},
		"without a record": {
			client.FileInfo{FileLength: 1 << 30, Label: "shop/db"},
			"storage at most 1Gi, accessModes ReadWriteOnce, volumeMode Filesystem, no volumeAttributesClassName",
		},
	} {
		c.file.File, c.file.User = "/pvc-1", driverUser
		if record := c.file.PersistentVolume; record != nil {
			record.Namespace, record.Claim = "shop", "db"
		}
		notes := Selection{Owner: driverUser}.Manifests([]client.FileInfo{c.file}).Notes
		if want := "  shop/db: " + c.want + " (volumeName: pvc-1)"; !slices.Contains(notes, want) {
			t.Errorf("%s: got %q, want %q", name, notes, want)
		}
	}
}

// After kubectl patch has changed a claim's class, the PersistentVolume and the advice have the new one.
func TestAdviceFollowsPatchedClass(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	const advice = "its spec needs volumeAttributesClassName: " // integration/kubernetes/job reads this too
	recovered := newRecovery(t, client.CreateFileRequest{Size: 10})
	for _, class := range []string{"", "silver", "gold"} {
		list := recovered(`{"metadata": {"name": "pvc-1"}, "status": {"phase": "Bound"}, "spec": {"volumeAttributesClassName": "` + class + `",
			"claimRef": {"namespace": "shop", "name": "db"}, "csi": {"driver": "localsnap.csi", "volumeHandle": "/pvc-1"}}}`)
		var advised string
		for _, note := range list.Notes {
			if _, after, found := strings.Cut(note, advice); found {
				advised = after
			}
		}
		if got := list.Items[0].Spec.AttributesClass; got != class || advised != class {
			t.Errorf("got the class %q and the notes %q, want %q in both", got, list.Notes, class)
		}
	}
}
