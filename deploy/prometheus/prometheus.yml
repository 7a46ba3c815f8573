# "localsnap cluster prometheus" writes this file with your servers' addresses, and the certificate.
# With separate roles, add the --metrics addresses as static_configs of the jobs localsnap-chunkserver
# and localsnap-gateway.
global:
  scrape_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: localsnap-node
    scheme: https
    tls_config: &localsnap-tls {ca_file: tls/ca-cert.pem, cert_file: tls/client-cert.pem, key_file: tls/client-key.pem}
    http_sd_configs:
      - {url: "https://10.0.0.1:5555/metrics/targets", tls_config: *localsnap-tls}
      - {url: "https://10.0.0.2:5555/metrics/targets", tls_config: *localsnap-tls}
      - {url: "https://10.0.0.3:5555/metrics/targets", tls_config: *localsnap-tls}
