# The Debian package of the Proxmox VE plugin; deploy/release/build builds it.
name: localsnap-proxmox
arch: all
platform: linux
version: ${VERSION}
section: admin
priority: optional
maintainer: localsnap maintainers <maintainers@localsnap.invalid>
description: |
  Proxmox VE storage plugin for localsnap (preview).
  Stores the disks of virtual machines and containers as replicated volumes,
  with snapshots, linked clones, live migration and HA.
license: Apache-2.0
# The module calls a private command of localsnap, so their versions must match.
# Before 8.3.5, Proxmox would write the token to storage.cfg.
depends: ["localsnap (= ${DEBIAN_VERSION})", perl, kmod, cryptsetup-bin, libpve-storage-perl (>= 8.3.5)]
contents:
  # pve-manager has a trigger on this tree, which reloads its daemons.
  - {src: deploy/proxmox/LocalsnapPlugin.pm, dst: /usr/share/perl5/PVE/Storage/Custom/LocalsnapPlugin.pm}
  - {src: deploy/proxmox/59-localsnap-proxmox.rules, dst: /lib/udev/rules.d/59-localsnap-proxmox.rules}
  - {src: deploy/proxmox/pve-storage.conf, dst: /lib/systemd/system/pve-storage.target.d/localsnap.conf}
  - {src: deploy/proxmox/modules.conf, dst: /usr/lib/modules-load.d/localsnap-proxmox.conf}
  - {src: deploy/copyright, dst: /usr/share/doc/localsnap-proxmox/copyright}
  - {src: bin/changelog.gz, dst: /usr/share/doc/localsnap-proxmox/changelog.gz}
scripts:
  postinstall: deploy/proxmox/postinstall.sh
