package role

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/localsnap/localsnap/cluster/coordinator"
	"github.com/localsnap/localsnap/fsm"
)

// maxImageSeries bounds the image volumes of one scrape, because users can create any number of them.
const maxImageSeries = 10_000

// imageFigures emits the time of each image volume's last save.
func imageFigures(f figures, c *coordinator.Coordinator) {
	var volumes []fsm.Volume
	var saved []uint64
	err := c.ReadLocal(func(s *fsm.State) (err error) {
		volumes, _, err = s.ImageVolumes(fsm.Root, false, fsm.Page{Limit: maxImageSeries})
		for _, v := range volumes {
			newest, _ := s.NewestImage(v)
			saved = append(saved, newest.Time)
		}
		return err
	})
	if err != nil {
		return
	}

	for i, v := range volumes {
		f.emit(prometheus.GaugeValue, "localsnap_image_save_timestamp_seconds", "When the newest image of an image volume was made, or 0 if it has none.",
			float64(saved[i])/1e6, prometheus.Labels{"volume": v.Path, "user": v.User})
	}
}
