# The Debian package. deploy/release/build runs nfpm on a copy of the source files, with the generated files in bin.
name: localsnap
arch: ${ARCH}
platform: linux
version: ${VERSION}
section: admin
priority: optional
maintainer: localsnap maintainers <maintainers@localsnap.invalid>
description: |
  Replicated block volumes with instant snapshots and clones.
  Serves volumes over NBD from three replicas. Snapshots, clones and rollbacks
  take milliseconds at any size.
license: Apache-2.0
depends: [adduser, e2fsprogs, procps]
recommends: [smartmontools]
suggests: [haproxy, keepalived, cryptsetup-bin, xfsprogs, btrfs-progs, qemu-utils, xz-utils, libnbd-bin]
contents:
  - {src: bin/localsnap, dst: /usr/bin/localsnap, file_info: {mode: 0755}}
  - {src: deploy/systemd/localsnap-node.service, dst: /lib/systemd/system/localsnap-node.service}
  - {src: deploy/systemd/localsnap-runner.service, dst: /lib/systemd/system/localsnap-runner.service}
  - {src: deploy/systemd/localsnap-balancer.service, dst: /lib/systemd/system/localsnap-balancer.service}
  - {src: deploy/systemd/localsnap-balancer.path, dst: /lib/systemd/system/localsnap-balancer.path}
  - {src: deploy/systemd/localsnap-drives.service, dst: /lib/systemd/system/localsnap-drives.service}
  - {src: deploy/systemd/localsnap-smart.service, dst: /lib/systemd/system/localsnap-smart.service}
  - {src: deploy/systemd/localsnap-smart.timer, dst: /lib/systemd/system/localsnap-smart.timer}
  - {src: deploy/systemd/localsnap-server.service, dst: /lib/systemd/system/localsnap-server.service}
  - {src: deploy/systemd/localsnap-chunkserver.service, dst: /lib/systemd/system/localsnap-chunkserver.service}
  - {src: deploy/systemd/localsnap-chunkserver.service, dst: /lib/systemd/system/localsnap-chunkserver@.service}
  - {src: deploy/systemd/localsnap-backup.service, dst: /lib/systemd/system/localsnap-backup.service}
  - {src: deploy/systemd/localsnap-backup.timer, dst: /lib/systemd/system/localsnap-backup.timer}
  - {src: deploy/systemd/localsnap-backup-all.service, dst: /lib/systemd/system/localsnap-backup-all.service}
  - {src: deploy/systemd/localsnap-backup-all.timer, dst: /lib/systemd/system/localsnap-backup-all.timer}
  - {src: deploy/systemd/localsnap-follow.service, dst: /lib/systemd/system/localsnap-follow.service}
  - {src: deploy/systemd/localsnap-follow.timer, dst: /lib/systemd/system/localsnap-follow.timer}
  - {src: deploy/systemd/localsnap-volume-backup@.service, dst: /lib/systemd/system/localsnap-volume-backup@.service}
  - {src: deploy/systemd/localsnap-volume-backup@.timer, dst: /lib/systemd/system/localsnap-volume-backup@.timer}
  - {src: deploy/systemd/localsnap-gateway.service, dst: /lib/systemd/system/localsnap-gateway.service}
  - {src: deploy/systemd/localsnap-roles.target, dst: /lib/systemd/system/localsnap-roles.target}
  - {src: deploy/systemd/localsnap-disks.service, dst: /lib/systemd/system/localsnap-disks.service}
  - {src: deploy/systemd/localsnap-docker.service, dst: /lib/systemd/system/localsnap-docker.service}
  - {src: deploy/systemd/localsnap-disk@.service, dst: /lib/systemd/system/localsnap-disk@.service}
  - {src: deploy/libvirt/qemu, dst: /usr/lib/localsnap/libvirt-hook, file_info: {mode: 0755}}
  - {src: deploy/udev/60-localsnap.rules, dst: /lib/udev/rules.d/60-localsnap.rules}
  - {src: cmd/localsnap/completion/bash, dst: /usr/share/bash-completion/completions/localsnap}
  - {src: cmd/localsnap/completion/zsh, dst: /usr/share/zsh/vendor-completions/_localsnap}
  - {src: cmd/localsnap/completion/fish, dst: /usr/share/fish/vendor_completions.d/localsnap.fish}
  # Not conffiles, because localsnap writes to them and dpkg would ask about that. postinstall.sh copies them.
  - {src: deploy/conf, dst: /usr/share/localsnap/conf, type: tree}
  # needrestart reads only /etc. localsnap never writes to this file.
  - {src: deploy/needrestart.conf, dst: /etc/needrestart/conf.d/localsnap.conf, type: config}
  - {src: deploy/lintian-overrides, dst: /usr/share/lintian/overrides/localsnap}
  - {src: bin/localsnap.1.gz, dst: /usr/share/man/man1/localsnap.1.gz}
  - {src: bin/changelog.gz, dst: /usr/share/doc/localsnap/changelog.gz}
  # The documentation keeps the layout of the repository, so that its links work.
  - {src: CONTRIBUTING.md, dst: /usr/share/doc/localsnap/CONTRIBUTING.md}
  - {src: docs, dst: /usr/share/doc/localsnap/docs, type: tree}
  - {src: README.md, dst: /usr/share/doc/localsnap/README.md}
  - {src: ARCHITECTURE.md, dst: /usr/share/doc/localsnap/ARCHITECTURE.md}
  - {src: CHANGELOG.md, dst: /usr/share/doc/localsnap/CHANGELOG.md}
  - {src: LICENSE, dst: /usr/share/doc/localsnap/LICENSE}
  - {src: SECURITY.md, dst: /usr/share/doc/localsnap/SECURITY.md}
  - {src: bin/THIRD-PARTY-NOTICES, dst: /usr/share/doc/localsnap/THIRD-PARTY-NOTICES}
  - {src: deploy, dst: /usr/share/doc/localsnap/deploy, type: tree}
  - {src: deploy/copyright, dst: /usr/share/doc/localsnap/copyright}
  # Version 0.2.0 installed the manual at these paths.
  - {src: /usr/share/doc/localsnap/docs/install/machines.md, dst: /usr/share/doc/localsnap/deploy/README.md, type: symlink}
  - {src: /usr/share/doc/localsnap/docs/install/security.md, dst: /usr/share/doc/localsnap/deploy/SECURITY.md, type: symlink}
  - {src: /usr/share/doc/localsnap/docs/protect/backup.md, dst: /usr/share/doc/localsnap/deploy/backup.md, type: symlink}
  - {src: /usr/share/doc/localsnap/docs/protect/lost-metadata-servers.md, dst: /usr/share/doc/localsnap/deploy/disaster.md, type: symlink}
  - {src: /usr/share/doc/localsnap/docs/use/disks.md, dst: /usr/share/doc/localsnap/deploy/disks.md, type: symlink}
  - {src: /usr/share/doc/localsnap/docs/operate/operations.md, dst: /usr/share/doc/localsnap/deploy/operate.md, type: symlink}
  - {src: /usr/share/doc/localsnap/docs/reference/guarantees.md, dst: /usr/share/doc/localsnap/deploy/promises.md, type: symlink}
  - {src: /usr/share/doc/localsnap/docs/use/web-ui.png, dst: /usr/share/doc/localsnap/deploy/page.png, type: symlink}
  - {src: /usr/share/doc/localsnap/docs/reference/kubernetes-external.md, dst: /usr/share/doc/localsnap/deploy/kubernetes/README.md, type: symlink}
  - {src: /usr/share/doc/localsnap/docs/use/libvirt.md, dst: /usr/share/doc/localsnap/deploy/libvirt/README.md, type: symlink}
  - {src: /usr/share/doc/localsnap/docs/operate/monitoring.md, dst: /usr/share/doc/localsnap/deploy/prometheus/README.md, type: symlink}
scripts:
  postinstall: deploy/postinstall.sh
  preremove: deploy/preremove.sh
  postremove: deploy/postremove.sh
