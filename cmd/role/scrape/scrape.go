// Package scrape fetches and queries the Prometheus metrics of a role.
package scrape

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"

	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
)

// Metrics holds the metric families of one scrape, by name.
type Metrics map[string]*dto.MetricFamily

// ErrNotTold means that the role responded, but did not serve its metrics to this caller.
var ErrNotTold = errors.New("metrics are not available")

// Role fetches the metrics of the role at the base URL.
func Role(ctx context.Context, c *http.Client, base string) (Metrics, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, base+"/metrics", nil)
	if err != nil {
		return nil, err
	}
	reply, err := c.Do(request)
	if err != nil {
		return nil, err
	}
	defer reply.Body.Close()
	if reply.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%w: %s", ErrNotTold, reply.Status)
	}
	parser := expfmt.NewTextParser(model.UTF8Validation)
	return parser.TextToMetricFamilies(reply.Body)
}

// Sum adds up the values of a metric with these labels, given as pairs of name and
// value. A histogram counts as the number of its samples.
func (m Metrics) Sum(name string, labels ...string) (sum float64) {
	for _, metric := range m[name].GetMetric() {
		if matches(metric, labels) {
			sum += metric.GetGauge().GetValue() + metric.GetCounter().GetValue() + float64(metric.GetHistogram().GetSampleCount())
		}
	}
	return sum
}

// Mean returns the average sample of a histogram, or 0 if it is empty.
func (m Metrics) Mean(name string) float64 {
	seen, sum := 0.0, 0.0
	for _, metric := range m[name].GetMetric() {
		seen += float64(metric.GetHistogram().GetSampleCount())
		sum += metric.GetHistogram().GetSampleSum()
	}
	return sum / max(seen, 1)
}

// Labels returns the values of a label for the series whose value is 1.
func (m Metrics) Labels(name, label string) (values []string) {
	for _, metric := range m[name].GetMetric() {
		if metric.GetGauge().GetValue() == 1 {
			values = append(values, labelOf(metric, label))
		}
	}
	return values
}

// Ahead returns a lower bound on the role's clock skew, negative if its clock is behind, given that
// the scrape ran between sent and heard.
func (m Metrics) Ahead(sent, heard time.Time) time.Duration {
	clock := time.UnixMicro(int64(m.Sum("localsnap_clock_seconds") * 1e6))
	switch {
	case clock.UnixMicro() == 0: // not reported
		return 0
	case clock.After(heard):
		return clock.Sub(heard)
	case clock.Before(sent):
		return clock.Sub(sent)
	}
	return 0
}

func matches(m *dto.Metric, labels []string) bool {
	for pair := range slices.Chunk(labels, 2) {
		if labelOf(m, pair[0]) != pair[1] {
			return false
		}
	}
	return true
}

func labelOf(m *dto.Metric, name string) string {
	for _, l := range m.GetLabel() {
		if l.GetName() == name {
			return l.GetValue()
		}
	}
	return ""
}

// CertificateEnds returns the expiry time of the certificate presented at each address
// that responds. It skips verification so that expired certificates can be read; no
// data is exchanged after the handshake.
func CertificateEnds(ctx context.Context, addresses []string) map[string]time.Time {
	ends := make(map[string]time.Time)
	var mu sync.Mutex
	var all sync.WaitGroup
	dialer := tls.Dialer{Config: &tls.Config{InsecureSkipVerify: true}}
	for _, address := range addresses {
		all.Go(func() {
			conn, err := dialer.DialContext(ctx, "tcp", address)
			if err != nil {
				return
			}
			defer conn.Close()
			mu.Lock()
			defer mu.Unlock()
			ends[address] = conn.(*tls.Conn).ConnectionState().PeerCertificates[0].NotAfter
		})
	}
	all.Wait()
	return ends
}
