package api

import (
	"log/slog"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/localsnap/localsnap/api/tunnel"
)

// The directions in which a data stream can be corrupted.
const (
	toServer = "to_server"
	toClient = "to_client"
)

func newCorruptStreams() *prometheus.CounterVec {
	streams := prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "localsnap_api_corrupt_streams_total", Help: "Data streams that ended with a wrong checksum, by direction.",
	}, []string{"direction"})

	// A series that began at 1 would hide the first increase.
	streams.WithLabelValues(toServer)
	streams.WithLabelValues(toClient)
	return streams
}

// corruptionObserver returns the observer for a tunnel. log must name its client.
func (m *metrics) corruptionObserver(log *slog.Logger) tunnel.Observer {
	return corruptionObserver{streams: m.corrupt, log: log}
}

// A corruptionObserver counts and logs the corrupted data streams of one client.
type corruptionObserver struct {
	streams *prometheus.CounterVec
	log     *slog.Logger
}

func (o corruptionObserver) CorruptInput(err error) {
	o.streams.WithLabelValues(toServer).Inc()
	o.log.Warn("api: closed a corrupted data stream: check the load balancer", "err", err)
}

func (o corruptionObserver) CorruptOutput(tunnels int) {
	o.streams.WithLabelValues(toClient).Add(float64(tunnels))
	o.log.Warn("api: a client reports corrupted data streams: check the load balancer", "streams", tunnels)
}
