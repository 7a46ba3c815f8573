#!/bin/sh
set -e
if ! getent passwd localsnap >/dev/null; then
  adduser --system --group --no-create-home --home /var/lib/localsnap --quiet localsnap
fi
# HAProxy runs as this user for the cluster's address, so it cannot read the node's keys.
if ! getent passwd localsnap-balancer >/dev/null; then
  adduser --system --group --no-create-home --home /nonexistent --quiet localsnap-balancer
fi
# Roles and disks have their own subdirectories. The first to start may have created the
# parent with a private mode.
install -d -m 0755 /var/lib/localsnap
# Holds the machine's certificate; see docs/install/machines.md.
install -d -o localsnap -g localsnap -m 0700 /etc/localsnap/tls
for template in /usr/share/localsnap/conf/*; do
  [ -e "/etc/localsnap/${template##*/}" ] || install -m 0644 "$template" /etc/localsnap
done
if [ -d /run/systemd/system ]; then
  systemctl daemon-reload
  systemctl start localsnap-roles.target # starts no service; only sets the shutdown order
  # A machine that an earlier version set up gets its backup runner. Restarting one loses no work.
  if systemctl is-enabled -q localsnap-node || { systemctl is-enabled -q localsnap-server && systemctl is-enabled -q localsnap-gateway; }; then
    systemctl enable -q localsnap-runner && systemctl --no-block restart localsnap-runner || true # it may be masked
  fi
fi
# No role is started, because /etc/localsnap must be configured first. None is restarted
# either: localsnap cluster restart does that, one machine at a time.
