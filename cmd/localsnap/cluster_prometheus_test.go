package main

import (
	"os"
	"strings"
	"testing"
)

// TestPrometheusConfig in package integration checks the example with promtool.
func TestScrapeConfigIsTheExample(t *testing.T) {
	t.Parallel()
	example, err := os.ReadFile("../../deploy/prometheus/prometheus.yml")
	if err != nil {
		t.Fatal(err)
	}
	if got := scrapeConfig([]string{"10.0.0.1:5555", "10.0.0.2:5555", "10.0.0.3:5555"}, true); !strings.HasSuffix(string(example), got) {
		t.Errorf("deploy/prometheus/prometheus.yml differs from\n%s", got)
	}
}
