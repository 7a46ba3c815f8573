package page

import (
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/client"
)

func TestHealthFilter(t *testing.T) {
	t.Parallel()
	for want, volume := range map[string]client.FileInfo{
		"healthy":             {Health: client.VolumeHealthy},
		"unhealthy at-risk":   {Health: client.VolumeAtRisk},
		"unhealthy full":      {Health: client.VolumeFull},
		"unhealthy data-lost": {Health: client.VolumeHealthy, DataLost: true},
	} {
		var matching []string
		for _, choice := range healthOptions {
			if hasHealth(volume, choice.Value) {
				matching = append(matching, choice.Value)
			}
		}
		if got := strings.Join(matching, " "); got != want {
			t.Errorf("%+v matches %q, want %q", volume, got, want)
		}
	}
}

func TestOnlyUnusualHealthHasATag(t *testing.T) {
	t.Parallel()
	for health, tagged := range map[client.VolumeHealth]bool{
		"": false, client.VolumeHealthy: false, client.VolumeAtRisk: true, client.VolumeFull: true, client.VolumeUnavailable: true,
	} {
		var tag strings.Builder
		if err := templates()["volumes"].ExecuteTemplate(&tag, "health", client.FileInfo{Health: health}); err != nil || (tag.Len() > 0) != tagged {
			t.Errorf("%q has the tag %q, %v", health, tag.String(), err)
		}
	}
}

func TestCommonRisk(t *testing.T) {
	t.Parallel()
	atRisk := func(risk string) client.FileInfo {
		return client.FileInfo{Type: client.Volume, Health: client.VolumeAtRisk, Risk: risk}
	}
	lost := atRisk("a")
	lost.DataLost = true
	for _, c := range []struct {
		second client.FileInfo
		want   string
	}{{atRisk("a"), "a"}, {atRisk("b"), ""}, {lost, ""}, {client.FileInfo{Type: client.Volume, Health: client.VolumeHealthy}, ""}} {
		view := volumesView{Files: []client.FileInfo{{Type: client.Directory}, atRisk("a"), c.second}}
		if got := view.CommonRisk(); got != c.want {
			t.Errorf("with %+v, the common risk is %q, want %q", c.second, got, c.want)
		}
	}
}
