# Debian's NFS server, for server.yaml. See docs/use/shared-files.md.
FROM debian:13-slim
# The server comes from the backports, because the release's own version fails with new clients.
RUN apt-get update && \
    mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | head -n 1) && \
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror trixie-backports main" >/etc/apt/sources.list.d/backports.list && \
    apt-get update && \
    DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends \
      dbus netbase nfs-ganesha/trixie-backports nfs-ganesha-vfs/trixie-backports && \
    apt-get clean && \
    rm -rf /var/lib/apt/lists/*
