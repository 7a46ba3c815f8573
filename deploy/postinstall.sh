#!/bin/sh
set -e
if ! getent passwd localsnap >/dev/null; then
  adduser --system --group --no-create-home --home /var/lib/localsnap --quiet localsnap
fi
# Roles and disks have directories of their own in it. Whoever came first may have kept it to himself.
install -d -m 0755 /var/lib/localsnap
# For the certificate of the machine: see docs/install.md.
install -d -o localsnap -g localsnap -m 0700 /etc/localsnap/tls
if [ -d /run/systemd/system ]; then
  systemctl daemon-reload
  systemctl start localsnap-roles.target # starts nothing, but says in which order this machine stops
fi
# No role is started: /etc/localsnap says first who is who. None is restarted
# either: the machines take turns, as that page says.
