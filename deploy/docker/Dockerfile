# Built by "make image". The image holds only the static binary, which has built-in root certificates for S3.
FROM scratch
COPY localsnap /localsnap
ENTRYPOINT ["/localsnap"]
