package claims

import (
	"encoding/pem"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/apitest"
	"github.com/localsnap/localsnap/cmd/internal/kubernetes/csi"
	"github.com/localsnap/localsnap/cmd/internal/kubernetes/kube"
)

// serve returns the client of a mock API server that lists the given objects.
func serve(t *testing.T, items []string) *kube.Client {
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, `{"items": [%s]}`, strings.Join(items, ","))
	}))
	t.Cleanup(server.Close)
	account := t.TempDir()
	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	if err := errors.Join(os.WriteFile(account+"/ca.crt", ca, 0o600), os.WriteFile(account+"/token", []byte("t"), 0o600)); err != nil {
		t.Fatal(err)
	}
	return kube.New(server.Listener.Addr().String(), account)
}

func TestLabelsFollowClaims(t *testing.T) {
	t.Parallel()
	const (
		user, temporary = "kubernetes", "shop/prime-1"
		item            = `{"spec": {"csi": {"driver": %q, "volumeHandle": %q}, "claimRef": {"namespace": "shop", "name": %q}}, "status": {"phase": %q}}`
	)
	ctx := t.Context()
	api, _ := apitest.Cluster(t)
	volumes := []struct{ file, driver, claim, phase, want string }{
		{"/a-rejected", csi.Name, strings.Repeat("x", 400), "Bound", temporary},
		{"/foreign", "other.csi", "vm1", "Bound", temporary},
		{"/imported", csi.Name, "vm2", "Bound", "shop/vm2"},
		{"/released", csi.Name, "vm3", "Released", temporary},
	}
	items := []string{`{"spec": {"nfs": {}}}`, fmt.Sprintf(item, csi.Name, "/missing/volume", "vm4", "Bound")}
	for _, v := range volumes {
		items = append(items, fmt.Sprintf(item, v.driver, v.file, v.claim, v.phase))
		err := errors.Join(api.CreateFile(ctx, client.CreateFileRequest{User: user, File: v.file, Size: 1}),
			api.LabelFile(ctx, client.LabelFileRequest{User: user, File: v.file, Label: temporary}))
		if err != nil {
			t.Fatal(err)
		}
	}
	labeler := Labeler{Kube: serve(t, items), API: api, User: user}
	if err := labeler.pass(ctx); err == nil {
		t.Error("the pass reports neither the missing directory nor the rejected label")
	}
	for _, v := range volumes {
		found, err := api.ListFile(ctx, client.ListFileRequest{User: user, File: v.file})
		if err != nil || found.FileInfos[0].Label != v.want {
			t.Errorf("got %+v, %v; want the label %q", found.FileInfos, err, v.want)
		}
	}
}
