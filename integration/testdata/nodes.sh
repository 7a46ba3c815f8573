# The beginning of the stories that runOnNodes runs. That function defines PORT, WEBHOOK and the newest
# metadata FORMAT, and appends the webhook's messages to ./messages.
here=$PWD
awk '$1 ~ "^/dev/loop" && $2 ~ "^/tmp/" { print $2 }' /proc/mounts | xargs -r umount -l || true # disks of other tests
mount -t tmpfs tmpfs /srv
cd /srv
export LOCALSNAP_USER=root LOCALSNAP_SERVERS=127.0.0.1:$PORT LOCALSNAP_GATEWAY=/srv/m1.sock LOCALSNAP_DISKS=$here/disks LOCALSNAP_CONFIG_DIR=/srv/etc

fail() { echo "$*" >&2; cat "$here/messages" >&2; localsnap doctor >&2; exit 1; }
# await COMMAND... repeats a command until it succeeds.
await() {
  local end=$((SECONDS + 90))
  until "$@" >/dev/null 2>&1; do
    [ $SECONDS -lt $end ] || fail "timed out: $*"
    sleep 0.2
  done
}
drives() { [ "$(localsnap drive list | grep -cw "$1")" = 3 ]; }

# start NUMBER FLAG... starts a node, and stores its process ID in the array nodes.
start() {
  localsnap node --data /srv/m$1 --id m$1 --host m$1 --address 127.0.0.$1 --port "$PORT" --cache-size 32M --patience 10s \
    --nbd-host 127.0.0.$1 --nbd-port $((PORT + 9)) --nbd-socket /srv/m$1.sock "${@:2}" >>"$here/m$1.log" 2>&1 &
  nodes[$1]=$!
}
