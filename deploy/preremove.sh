#!/bin/sh
set -e
[ "$1" != upgrade ] && [ -d /run/systemd/system ] || exit 0
systemctl stop localsnap-balancer.path localsnap-balancer # first, so that the cluster's address moves while the node runs
systemctl disable --now localsnap-runner localsnap-node localsnap-gateway localsnap-chunkserver localsnap-server localsnap-backup.timer localsnap-backup-all.timer localsnap-follow.timer
systemctl stop 'localsnap-chunkserver@*' localsnap-drives localsnap-smart.timer
systemctl disable localsnap-chunkserver@.service
rm -rf /run/localsnap-address
