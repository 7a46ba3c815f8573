#!/bin/sh
set -e
if ! getent passwd localsnap >/dev/null; then
  adduser --system --group --no-create-home --home /var/lib/localsnap --quiet localsnap
fi
# Roles and disks have their own subdirectories. The first to start may have created the
# parent with a private mode.
install -d -m 0755 /var/lib/localsnap
# Holds the machine's certificate; see docs/install.md.
install -d -o localsnap -g localsnap -m 0700 /etc/localsnap/tls
if [ -d /run/systemd/system ]; then
  systemctl daemon-reload
  systemctl start localsnap-roles.target # starts no service; only sets the shutdown order
fi
# No role is started, because /etc/localsnap must be configured first. None is restarted
# either: restart one machine at a time, as described in docs/upgrade.md.
