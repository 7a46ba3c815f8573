package integration

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// metricName matches localsnap metric names. The submatch is a histogram suffix, which is not
// part of the name.
var metricName = regexp.MustCompile(`\blocalsnap_[a-z_]+?(_bucket|_sum|_count)?\b`)

func metricsIn(t *testing.T, path string) (names []string) {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for _, found := range metricName.FindAllStringSubmatch(string(text), -1) {
		names = append(names, strings.TrimSuffix(found[0], found[1]))
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// The alerts and the dashboard use only documented metrics. TestMetrics in package role checks
// that the documented metrics are the exported ones.
func TestAlertsAndDashboardUseDocumentedMetrics(t *testing.T) {
	t.Parallel()
	written := metricsIn(t, "../docs/reference/metrics.md")
	for _, path := range []string{"../deploy/prometheus/alerts.yml", "../deploy/prometheus/alerts_test.yml", "../deploy/grafana/localsnap.json"} {
		used := metricsIn(t, path)
		if len(used) < 10 {
			t.Errorf("%s uses only %q", path, used)
		}
		for _, name := range used {
			if !slices.Contains(written, name) {
				t.Errorf("%s uses %s, which is not in docs/reference/metrics.md", path, name)
			}
		}
	}
}

// promtool accepts the configuration and the dashboard's queries, and the alerts fire as
// expected.
func TestPrometheusConfig(t *testing.T) {
	need(t, "promtool")
	t.Parallel()
	text, err := os.ReadFile("../deploy/grafana/localsnap.json")
	if err != nil {
		t.Fatal(err)
	}
	var dashboard struct {
		Panels []struct {
			Title   string
			Targets []struct{ Expr string }
		}
	}
	if err := json.Unmarshal(text, &dashboard); err != nil {
		t.Fatal(err)
	}
	queries := "groups: [{name: dashboard, rules: [\n"
	for _, p := range dashboard.Panels {
		for _, target := range p.Targets {
			expr := strings.ReplaceAll(target.Expr, "$__rate_interval", "1m")
			queries += fmt.Sprintf("  {record: query, labels: {panel: %q}, expr: %q},\n", p.Title, expr)
		}
	}
	asked := filepath.Join(t.TempDir(), "dashboard.yml")
	if err := os.WriteFile(asked, []byte(queries+"]}]\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, args := range [][]string{
		{"check", "config", "--syntax-only", "prometheus.yml"},
		{"check", "rules", "--lint-fatal", "alerts.yml"},
		{"check", "rules", "--lint=none", asked},
		{"test", "rules", "alerts_test.yml"},
	} {
		if _, err := run(t.Context(), "../deploy/prometheus", "promtool", args...); err != nil {
			t.Error(err)
		}
	}
}

func TestDashboardShowsElectionsAndTheQuorum(t *testing.T) {
	t.Parallel()
	shown := metricsIn(t, "../deploy/grafana/localsnap.json")
	for _, name := range []string{"localsnap_raft_term", "localsnap_raft_voters", "localsnap_raft_failure_tolerance"} {
		if !slices.Contains(shown, name) {
			t.Errorf("the dashboard does not show %s", name)
		}
	}
}
