#!/bin/sh
set -e
[ ! -d /run/systemd/system ] || systemctl daemon-reload
[ "$1" = purge ] || exit 0

# A purge deletes only the settings and certificates that the package or an enrollment has created. Anything
# else may be the only key of an encrypted volume or a backup, or the credentials of a repository.
# /var/lib/localsnap is kept too, because it holds volume data.
config=$DPKG_ROOT/etc/localsnap
[ -d "$config" ] || exit 0
cd "$config"
rm -rf tls user drives ca-path chunkserver*.conf disks.conf gateway.conf libvirt.conf node.conf server.conf
rmdir keys 2>/dev/null || true # if it is empty
kept=$(find "$config/" -mindepth 1 -maxdepth 1 | sort)
if [ -z "$kept" ]; then
  rmdir "$config" 2>/dev/null || true # it may be a mount point
  exit 0
fi
echo "localsnap: keeping these files, because encrypted volumes and backups cannot be read without their keys:"
echo "$kept"
echo "localsnap: delete $config when you no longer need that data."
