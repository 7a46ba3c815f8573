package claims

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/api/apitest"
	"github.com/localsnap/localsnap/api/client"
)

// A PersistentVolume comes back as it was, but with the policy Retain and without the UID of its claim.
func TestRoundTrip(t *testing.T) {
	t.Parallel()
	const object = `{"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "pvc-1"}, %s "spec": {
		"claimRef": {%s "namespace": "shop", "name": "vm"}, "persistentVolumeReclaimPolicy": %q, "storageClassName": "vm", "volumeAttributesClassName": "gold",
		"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteMany"], "volumeMode": "Block", "mountOptions": ["a\nkind: Pod"],
		"csi": {"driver": "localsnap.csi", "volumeHandle": "/pvc-1", "volumeAttributes": {"migratable": "true", "encrypted": "true", "mkfsOptions": "-i 8192"},
			"nodeStageSecretRef": {"namespace": "keys", "name": "vm"}, "nodePublishSecretRef": {"namespace": "keys", "name": "vm"}}}}`
	api, _ := apitest.Cluster(t)
	if err := api.CreateFile(t.Context(), client.CreateFileRequest{User: "kubernetes", File: "/pvc-1", Bytes: client.WithHeader(1<<30, true), Encrypted: true}); err != nil {
		t.Fatal(err)
	}
	bound := fmt.Sprintf(object, `"status": {"phase": "Bound"},`, `"uid": "1",`, "Delete")
	if err := (Labeler{Kube: serve(t, []string{bound}), API: api, User: "kubernetes"}).pass(t.Context()); err != nil {
		t.Fatal(err)
	}
	found, err := api.ListFile(t.Context(), client.ListFileRequest{User: "kubernetes", Dir: "/"})
	if err != nil {
		t.Fatal(err)
	}
	list := Selection{Owner: "kubernetes"}.Manifests(found.FileInfos)
	printed, err := json.Marshal(list.Items)
	var got, want any
	if err := errors.Join(err, json.Unmarshal(printed, &got), json.Unmarshal(fmt.Appendf(nil, "["+object+"]", "", "", "Retain"), &want)); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
	if len(list.Notes) != 1 || !strings.HasSuffix(list.Notes[0], ": keys/vm") {
		t.Errorf("notes: %q", list.Notes)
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
		{File: "/k/half", User: "kubernetes", Label: "half/db", Mark: client.Restoring, Restored: &client.Restored{State: client.Standby}},
		{File: "/eve", User: "eve", Label: "web/files"},
	}
	for _, c := range []struct {
		Selection
		volumes, notes []string
	}{
		{Selection{}, []string{"/k/web"}, nil},
		{Selection{Namespace: "web"}, []string{"/k/web"}, []string{"assumed: volumeMode Filesystem, fsType ext4, access mode ReadWriteOnce, storageClassName localsnap"}},
		{Selection{Namespace: "shop"}, nil, []string{"several volumes", "/k/old", "/k/empty"}},
		{Selection{Paths: []string{"/k", "/k/old"}}, []string{"/k/old", "/k/web"}, nil},
		{Selection{Namespace: "gone"}, nil, []string{"localsnap volume restore /RecycleBin/gone-7"}},
		{Selection{Namespace: "kept"}, nil, []string{"localsnap volume restore /k/kept"}},
		{Selection{Namespace: "standby"}, nil, []string{"localsnap backup failover"}},
		{Selection{Namespace: "half"}, nil, []string{"localsnap backup restore"}},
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
