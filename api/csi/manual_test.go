package csi

import (
	"maps"
	"os"
	"regexp"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"go.yaml.in/yaml/v3"
)

// The manual's PersistentVolume gives a node all that a provisioned one would.
func TestManualPersistentVolume(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile("../../docs/use/kubernetes-volumes.md")
	if err != nil {
		t.Fatal(err)
	}
	var volume struct {
		Spec struct {
			Mode string `yaml:"volumeMode"`
			CSI  struct {
				Driver  string
				Context map[string]string `yaml:"volumeAttributes"`
				Stage   map[string]string `yaml:"nodeStageSecretRef"`
				Publish map[string]string `yaml:"nodePublishSecretRef"`
			}
		}
	}
	if err := yaml.Unmarshal(regexp.MustCompile("kind: PersistentVolume\n[^`]*").Find(page), &volume); err != nil {
		t.Fatal(err)
	}
	got := volume.Spec.CSI
	want := parameters{migratable: true, encrypted: true}.volumeContext(new(csi.CreateVolumeRequest))
	if volume.Spec.Mode != "Block" || got.Driver != Name || !maps.Equal(got.Context, want) || got.Stage == nil || !maps.Equal(got.Stage, got.Publish) {
		t.Errorf("got %+v, want a block volume with the attributes %v and both Secrets", volume.Spec, want)
	}
}
