package claims

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/apitest"
)

// newRecovery creates the volume /pvc-1. The returned function records a PersistentVolume, and returns the manifests.
func newRecovery(t *testing.T, volume client.CreateFileRequest) func(object string) List {
	api, _ := apitest.Cluster(t)
	volume.User, volume.File = driverUser, "/pvc-1"
	if err := api.CreateFile(t.Context(), volume); err != nil {
		t.Fatal(err)
	}
	return func(object string) List {
		if err := (Labeler{Kube: serve(t, []string{object}), API: api, User: driverUser}).pass(t.Context()); err != nil {
			t.Fatal(err)
		}
		found, err := api.ListFile(t.Context(), client.ListFileRequest{User: driverUser, Dir: "/"})
		if err != nil {
			t.Fatal(err)
		}
		return Selection{Owner: driverUser}.Manifests(found.FileInfos)
	}
}

// A PersistentVolume comes back as it was, but with the policy Retain and without the UID of its claim.
func TestRoundTrip(t *testing.T) {
	t.Parallel()
	const object = `{"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "pvc-1"}, %s "spec": {
		"claimRef": {%s "namespace": "shop", "name": "vm"}, "persistentVolumeReclaimPolicy": %q, "storageClassName": "vm", "volumeAttributesClassName": "gold",
		"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteMany"], "volumeMode": "Block", "mountOptions": ["a\nkind: Pod"],
		"csi": {"driver": "localsnap.csi", "volumeHandle": "/pvc-1", "volumeAttributes": {"migratable": "true", "encrypted": "true", "mkfsOptions": "-i 8192"},
			"nodeStageSecretRef": {"namespace": "keys", "name": "vm"}, "nodePublishSecretRef": {"namespace": "keys", "name": "vm"}}}}`
	recovered := newRecovery(t, client.CreateFileRequest{Bytes: client.WithHeader(1<<30, true), Encrypted: true})
	list := recovered(fmt.Sprintf(object, `"status": {"phase": "Bound"},`, `"uid": "1",`, "Delete"))
	printed, err := json.Marshal(list.Items)
	var got, want any
	if err := errors.Join(err, json.Unmarshal(printed, &got), json.Unmarshal(fmt.Appendf(nil, "["+object+"]", "", "", "Retain"), &want)); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
	notes := strings.Join(list.Notes, "\n")
	if !strings.HasSuffix(notes, ": keys/vm") || strings.Contains(notes, "assumed") {
		t.Errorf("got the notes %q, want the Secret and no assumption", list.Notes)
	}
	if !strings.Contains(notes, "kubectl apply also changes the policy") {
		t.Errorf("got the notes %q, want a warning about the policy", list.Notes)
	}
}

func TestSelection(t *testing.T) {
	t.Parallel()
	volume := func(file, label string) client.FileInfo {
		return client.FileInfo{File: file, User: "kubernetes", Label: label}
	}
	files := []client.FileInfo{
		volume("/k/old", "shop/db"), volume("/k/empty", "shop/db"), volume("/k/web", "web/files"), volume("/k/none", "for tests"),
		volume("/RecycleBin/gone-7", "gone/db"),
		{File: "/k/kept", User: "kubernetes", Label: "kept/db", Deleting: true},
		{File: "/k/standby", User: "kubernetes", Label: "standby/db", Restored: &client.Restored{State: client.Standby, Time: 1}},
		{File: "/k/left", User: "kubernetes", Label: "left/db", Restored: &client.Restored{State: client.Standby, Time: 1, SourceDeleted: true}},
		{File: "/k/half", User: "kubernetes", Label: "half/db", Mark: client.Restoring, Restored: &client.Restored{State: client.Standby}},
		{File: "/k/earlier", User: "kubernetes", Label: "web/files", Deleting: true},
		{File: "/eve", User: "eve", Label: "web/files"},
	}
	for _, c := range []struct {
		Selection
		volumes, notes []string
	}{
		{Selection{}, []string{"/k/web"}, nil},
		{Selection{Namespaces: []string{"web"}}, []string{"/k/web"}, []string{"assumed: volumeMode Filesystem, fsType ext4, access mode ReadWriteOnce, storageClassName localsnap"}},
		{Selection{Namespaces: []string{"shop"}}, nil, []string{"several volumes", "/k/old", "/k/empty"}},
		{Selection{Namespaces: []string{"web", "shop"}, Paths: []string{"/k", "/k/old"}}, []string{"/k/old", "/k/web"}, nil},
		{Selection{Namespaces: []string{"wep", "web"}}, []string{"/k/web"}, []string{"no selected volume had a claim in the namespace wep"}},
		{Selection{Namespaces: []string{"web"}, Paths: []string{"/k/web", "/k/old"}}, []string{"/k/web"}, []string{"/k/old of claim shop/db is left out"}},
		{Selection{Paths: []string{"/k", "/k/old"}}, []string{"/k/old", "/k/web"}, nil},
		{Selection{Namespaces: []string{"gone"}}, nil, []string{"localsnap volume restore /RecycleBin/gone-7"}},
		{Selection{Namespaces: []string{"kept"}}, nil, []string{"localsnap volume restore /k/kept"}},
		{Selection{Namespaces: []string{"web"}}, []string{"/k/web"}, []string{"/k/earlier was an earlier volume of claim web/files"}},
		{Selection{Paths: []string{"/k", "/k/earlier"}}, nil, []string{"localsnap volume restore /k/earlier"}},
		{Selection{Namespaces: []string{"standby"}}, nil, []string{"localsnap backup failover"}},
		{Selection{Namespaces: []string{"left"}}, nil, []string{"localsnap backup failover --include-deleted /k/left"}},
		{Selection{Namespaces: []string{"half"}}, nil, []string{"localsnap backup restore"}},
		{Selection{Paths: []string{"/eve", "/k/none"}}, nil, []string{"--user eve", "/k/none records no claim"}},
	} {
		c.Owner = "kubernetes"
		list := c.Manifests(files)
		var volumes []string
		for _, v := range list.Items {
			volumes = append(volumes, v.Spec.CSI.VolumeHandle)
		}
		lacks := func(text string) bool { return !strings.Contains(strings.Join(list.Notes, "\n"), text) }
		if !slices.Equal(volumes, c.volumes) || slices.ContainsFunc(c.notes, lacks) {
			t.Errorf("%+v: got %q and %q", c.Selection, volumes, list.Notes)
		}
	}
}
