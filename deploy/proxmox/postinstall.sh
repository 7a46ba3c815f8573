#!/bin/sh
set -e

# Hides the disks of guests from this machine's LVM. The plugin activates none until that is done.
filter_lvm() {
  conf=${LVM_SYSTEM_DIR:-/etc/lvm}/lvm.conf
  rule='"r|/dev/nbd.*|"'
  filtered() { LVM_SUPPRESS_FD_WARNINGS=1 lvmconfig --typeconfig full devices/global_filter | grep -qF "$rule"; }
  if ! command -v lvmconfig >/dev/null || [ ! -f "$conf" ] || filtered; then return; fi

  cp -p "$conf" "$conf.before-localsnap"
  if grep -q '^[[:space:]]*global_filter' "$conf"; then
    sed -i "s#^[[:space:]]*global_filter[[:space:]]*=[[:space:]]*\[#&$rule,#" "$conf"
  else
    printf '\ndevices {\n\t# added by localsnap-proxmox\n\tglobal_filter=[%s]\n}\n' "$rule" >>"$conf"
  fi
  if filtered; then
    echo "Added $rule to global_filter in $conf."
  else
    mv "$conf.before-localsnap" "$conf"
    echo "Add $rule at the start of global_filter in $conf. Until then, no localsnap disk can be activated." >&2
  fi
}

# An upgrade respects what the administrator has changed since.
[ -n "$2" ] || filter_lvm
if [ -d /run/systemd/system ]; then
  systemctl daemon-reload
  udevadm control --reload || true
  modprobe nbd || echo "Cannot load the kernel module nbd: reboot this node." >&2
fi
