# Debian's NFS server, for server.yaml. See docs/use/shared-files.md.
FROM debian:12-slim
RUN apt-get update && \
    apt-get install -y --no-install-recommends netbase nfs-ganesha nfs-ganesha-vfs && \
    rm -rf /var/lib/apt/lists/*
