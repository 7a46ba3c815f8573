# The scripts of this folder source this file. It keeps the builder's settings out of their output.
set -euo pipefail
shopt -s inherit_errexit
umask 022
export LC_ALL=C TZ=UTC SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-0}
unset GZIP TAR_OPTIONS

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

fail() { echo "${0##*/}: $*" >&2; exit 1; }

# pack ARGUMENT...: writes a tar archive with a fixed order, time, owner and mode to standard output.
pack() {
  tar --create --format=gnu --sort=name --mtime="@$SOURCE_DATE_EPOCH" --owner=0 --group=0 --numeric-owner --mode=u=rwX,go=rX,a-s --hard-dereference "$@"
}
