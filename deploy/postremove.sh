#!/bin/sh
set -e
[ ! -d /run/systemd/system ] || systemctl daemon-reload
[ "$1" = purge ] || exit 0
rm -rf /etc/localsnap # includes the machine's private key
# /var/lib/localsnap is kept because it holds volume data.
