# Scrape configuration for three machines, 10.0.0.1 to 10.0.0.3. Chunkservers and gateways
# serve metrics at their --metrics address: add --metrics=10.0.0.1:5595 to LOCALSNAP_ARGS in
# node.conf, which gives the gateway port 5596. With separate roles, set the flag for each.
global:
  scrape_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: localsnap-server
    static_configs:
      - targets: ['10.0.0.1:5555', '10.0.0.2:5555', '10.0.0.3:5555']
    # If the cluster uses --tls, create a certificate with "localsnap cert user prometheus" and add to each job:
    # scheme: https
    # tls_config: {ca_file: /etc/prometheus/localsnap/ca-cert.pem, cert_file: /etc/prometheus/localsnap/client-cert.pem, key_file: /etc/prometheus/localsnap/client-key.pem}

  - job_name: localsnap-chunkserver
    static_configs:
      - targets: ['10.0.0.1:5595', '10.0.0.2:5595', '10.0.0.3:5595']

  - job_name: localsnap-gateway
    static_configs:
      - targets: ['10.0.0.1:5596']
