# A complete cluster on one machine: three metadata servers behind HAProxy, three chunkservers
# and a gateway, in separate containers on a private network.
#
#   make image && docker-compose -f deploy/docker/docker-compose.yml up -d
#
# The API listens on 127.0.0.1:5555 and NBD on 127.0.0.1:10809. This setup is for evaluation:
# it has no authentication (--insecure), so any client that reaches these ports has full
# access. See docs/install/machines.md to secure a cluster.

version: "3.8"

x-localsnap: &localsnap
  image: ${LOCALSNAP_IMAGE:-localsnap}
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  stop_grace_period: 60s

services:
  balancer:
    <<: *localsnap
    image: ${LOCALSNAP_BALANCER_IMAGE:-haproxy:lts}
    command: haproxy -db -f /config/haproxy.cfg
    stop_signal: SIGUSR1 # lets the requests in flight finish
    stop_grace_period: 15s # HAProxy also waits for idle connections
    environment:
      LOCALSNAP_BIND: 10.77.0.10:5555
      LOCALSNAP_LOOPBACK: "true" # refuses a domain name as Host, which a web page could point at 127.0.0.1
      LOCALSNAP_SERVER_1: 10.77.0.11:5555
      LOCALSNAP_SERVER_2: 10.77.0.12:5555
      LOCALSNAP_SERVER_3: 10.77.0.13:5555
    volumes: ["../haproxy.cfg:/config/haproxy.cfg:ro", "../haproxy-400.http:/config/haproxy-400.http:ro"]
    networks: {localsnap: {ipv4_address: 10.77.0.10}}
    ports: ["127.0.0.1:${LOCALSNAP_API_PORT:-5555}:5555"]
  server1:
    <<: *localsnap
    command: server --insecure --id=s1 --data=/data --server=s1=10.77.0.11:5555 --server=s2=10.77.0.12:5555 --server=s3=10.77.0.13:5555
    volumes: ["server1:/data"]
    networks: {localsnap: {ipv4_address: 10.77.0.11}}
  server2:
    <<: *localsnap
    command: server --insecure --id=s2 --data=/data --server=s1=10.77.0.11:5555 --server=s2=10.77.0.12:5555 --server=s3=10.77.0.13:5555
    volumes: ["server2:/data"]
    networks: {localsnap: {ipv4_address: 10.77.0.12}}
  server3:
    <<: *localsnap
    command: server --insecure --id=s3 --data=/data --server=s1=10.77.0.11:5555 --server=s2=10.77.0.12:5555 --server=s3=10.77.0.13:5555
    volumes: ["server3:/data"]
    networks: {localsnap: {ipv4_address: 10.77.0.13}}
  chunkserver1:
    <<: *localsnap
    command: chunkserver --insecure --data=/data --listen=10.77.0.21:5585 --servers=10.77.0.11:5555,10.77.0.12:5555,10.77.0.13:5555
    volumes: ["chunkserver1:/data"]
    networks: {localsnap: {ipv4_address: 10.77.0.21}}
  chunkserver2:
    <<: *localsnap
    command: chunkserver --insecure --data=/data --listen=10.77.0.22:5585 --servers=10.77.0.11:5555,10.77.0.12:5555,10.77.0.13:5555
    volumes: ["chunkserver2:/data"]
    networks: {localsnap: {ipv4_address: 10.77.0.22}}
  chunkserver3:
    <<: *localsnap
    command: chunkserver --insecure --data=/data --listen=10.77.0.23:5585 --servers=10.77.0.11:5555,10.77.0.12:5555,10.77.0.13:5555
    volumes: ["chunkserver3:/data"]
    networks: {localsnap: {ipv4_address: 10.77.0.23}}
  gateway:
    <<: *localsnap
    command: gateway --insecure --data=/data --nbd-host=10.77.0.31 --servers=10.77.0.11:5555,10.77.0.12:5555,10.77.0.13:5555
    volumes: ["gateway:/data"]
    networks: {localsnap: {ipv4_address: 10.77.0.31}}
    ports: ["127.0.0.1:${LOCALSNAP_NBD_PORT:-10809}:10809"]

networks:
  localsnap:
    ipam: {config: [{subnet: 10.77.0.0/24}]}

volumes:
  server1:
  server2:
  server3:
  chunkserver1:
  chunkserver2:
  chunkserver3:
  gateway:
