package api

import (
	"errors"
	"net/http"
	"slices"
	"strconv"
	"time"

	"github.com/julienschmidt/httprouter"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	dto "github.com/prometheus/client_model/go"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/fsm"
)

// metrics are the API's request metrics. A forwarded request is counted only by the server that
// executes it, so that sums over all servers are correct.
type metrics struct {
	registry *prometheus.Registry
	answers  *prometheus.CounterVec   // by action and code
	took     *prometheus.HistogramVec // by action
	inFlight prometheus.Gauge
	corrupt  *prometheus.CounterVec // data streams, by direction

	handedBack, outdated prometheus.Counter
}

func newMetrics(registry *prometheus.Registry) *metrics {
	if registry == nil {
		registry = prometheus.NewRegistry()
	}
	m := &metrics{
		registry: registry,
		answers: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "localsnap_api_requests_total", Help: "Completed API requests, by action and result code. Code 0 is success.",
		}, []string{"action", "code"}),
		took: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name: "localsnap_api_request_duration_seconds", Help: "API request latency, by action.",
			Buckets: []float64{.001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10},
		}, []string{"action"}),
		inFlight: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "localsnap_api_requests_in_flight", Help: "API requests that are being executed or forwarded.",
		}),
		corrupt: newCorruptStreams(),
		handedBack: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "localsnap_api_handed_back_requests_total", Help: "API requests that this server has left to its load balancer, because another server may serve them.",
		}),
		outdated: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "localsnap_api_outdated_requests_total", Help: "Changes that the leader has refused, because they were older than the results that it remembers.",
		}),
	}
	registry.MustRegister(m.answers, m.took, m.inFlight, m.corrupt, m.handedBack, m.outdated)
	return m
}

// answered records a completed request. An unknown action is labeled "none".
func (m *metrics) answered(action string, code client.Code, took time.Duration) {
	if action == "" {
		action = "none"
	}
	m.answers.WithLabelValues(action, strconv.Itoa(int(code))).Inc()
	m.took.WithLabelValues(action).Observe(took.Seconds())
}

// monitoringUser is the user that the manual tells operators to create for Prometheus. It sees
// every series without being an administrator.
const monitoringUser = "prometheus"

func (s *service) serveMetrics(w http.ResponseWriter, r *http.Request, _ httprouter.Params) {
	visible, err := s.visible(r, s.metrics.registry)
	if err != nil {
		http.Error(w, err.Error(), http.StatusForbidden)
		return
	}
	promhttp.HandlerFor(visible, promhttp.HandlerOpts{}).ServeHTTP(w, r)
}

func (s *service) serveTargets(w http.ResponseWriter, r *http.Request, _ httprouter.Params) {
	if _, err := s.visible(r, nil); err != nil {
		http.Error(w, err.Error(), http.StatusForbidden)
		return
	}
	s.targets.ServeHTTP(w, r)
}

// MetricsFor returns the series of s.Metrics that /metrics would serve to the sender of r.
func (s *Server) MetricsFor(r *http.Request) (prometheus.Gatherer, error) {
	return (&service{metadata: s.Metadata, identity: s.Identity, now: time.Now}).visible(r, s.Metrics)
}

// visible returns the series of all that the sender of r may see. With TLS it requires a client
// certificate. Where callers must authenticate, ordinary users see only their own per-user series.
func (s *service) visible(r *http.Request, all prometheus.Gatherer) (prometheus.Gatherer, error) {
	who, err := s.callerOf(r)
	if err != nil {
		return nil, err
	}
	if s.identity != nil && who.User == "" {
		return nil, errors.New("a client certificate is required: create one with localsnap cert user")
	}
	// A server that cannot read its state still serves metrics, to a caller whose token it ignores.
	who, _ = s.resolve(who, s.now())
	if err := who.CheckEnabled(); err != nil {
		return nil, err
	}
	if !who.MayAdminister() && who.User != fsm.Root && who.User != monitoringUser {
		return onlyUser(all, who.User), nil
	}
	return all, nil
}

// onlyUser returns the series of all, except those whose "user" label names another user.
func onlyUser(all prometheus.Gatherer, user string) prometheus.Gatherer {
	foreign := func(l *dto.LabelPair) bool { return l.GetName() == "user" && l.GetValue() != user }
	return prometheus.GathererFunc(func() ([]*dto.MetricFamily, error) {
		families, err := all.Gather()
		for _, f := range families {
			f.Metric = slices.DeleteFunc(f.Metric, func(m *dto.Metric) bool { return slices.ContainsFunc(m.Label, foreign) })
		}
		return slices.DeleteFunc(families, func(f *dto.MetricFamily) bool { return len(f.Metric) == 0 }), err
	})
}
