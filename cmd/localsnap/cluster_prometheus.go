package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/deploy/prometheus"
	"github.com/localsnap/localsnap/internal/durable"
)

type clusterPrometheus struct {
	Dir  string `arg:"" help:"Directory for prometheus.yml, alerts.yml and the certificate."`
	CA   string `name:"ca" placeholder:"DIR" help:"CA directory, if the cluster uses TLS."`
	Days days   `default:"365" help:"Validity period of the certificate, in days or with a unit, such as 12w. Default: ${default}."`
}

func (*clusterPrometheus) Help() string {
	return `Prometheus then gets its targets from the metadata servers, so new nodes and drives need no edit. Repeat the command
after you replace a metadata server, and to renew the certificate. For example:

  localsnap cluster prometheus monitoring --ca ca
  prometheus --config.file monitoring/prometheus.yml`
}

// generatedMark begins the files that clusterPrometheus may replace.
const generatedMark = "# Written by localsnap cluster prometheus. Delete this line to keep your edits.\n"

func (c *clusterPrometheus) Run(ctx context.Context, a *access) error {
	reply, err := get(ctx, a, a.api.ListServers, client.ListServersRequest{})
	if err != nil {
		return err
	}
	var servers []string
	for _, s := range reply.Servers {
		servers = append(servers, s.Address)
	}
	overTLS := a.TLS != "" && a.Socket == "" || a.trustsSystem()
	secured := overTLS || !a.scrapeServers(ctx, servers[:1])[0].CertificateEnd.IsZero()
	if secured != (c.CA != "") {
		return usage("localsnap cluster prometheus", "--ca is required if the cluster uses TLS, and only then")
	}
	config := filepath.Join(c.Dir, "prometheus.yml")
	files := map[string]string{config: scrapeConfig(servers, secured), filepath.Join(c.Dir, "alerts.yml"): prometheus.Alerts}
	for path := range files {
		old, err := os.ReadFile(path)
		if err == nil && !strings.HasPrefix(string(old), generatedMark) {
			return fmt.Errorf("%s has content of your own: choose another directory, and copy the scrape configuration from there", path)
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	if err := durable.MkdirAll(c.Dir, 0o755); err != nil {
		return err
	}
	if secured {
		holder := identity.Holder{Name: "prometheus", Roles: []identity.Role{identity.User}}
		if err := identity.Issue(c.CA, filepath.Join(c.Dir, "tls"), holder, nil, c.Days.duration()); err != nil {
			return err
		}
	}
	for path, text := range files {
		if err := durable.WriteFile(path, []byte(generatedMark+text)); err != nil {
			return err
		}
	}
	return a.say(map[string]string{"Config": config}, "wrote %s; start Prometheus with:\n  prometheus --config.file %s", config, argument(config))
}

// scrapeConfig returns a prometheus.yml that discovers its targets at servers.
func scrapeConfig(servers []string, secured bool) string {
	text := `global:
  scrape_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: localsnap-node
`
	scheme, credentials := "http", ""
	if secured {
		scheme, credentials = "https", ", tls_config: *localsnap-tls"
		text += "    scheme: https\n    tls_config: &localsnap-tls {ca_file: tls/ca-cert.pem, cert_file: tls/client-cert.pem, key_file: tls/client-key.pem}\n"
	}
	text += "    http_sd_configs:\n"
	for _, s := range servers {
		text += fmt.Sprintf("      - {url: %q%s}\n", scheme+"://"+s+"/metrics/targets", credentials)
	}
	return text
}
