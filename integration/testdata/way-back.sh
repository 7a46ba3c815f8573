# The story of TestWayBack. It follows nodes.sh, and finds the previous version in ./previous.
new=$PATH old=$here/previous:$PATH
start_all() {
  start 1 "$@"
  for i in 2 3; do start $i --servers "127.0.0.1:$PORT" --role chunkserver; done
  await drives ok
}
stop_all() { kill "${nodes[@]}"; wait "${nodes[@]}" || true; }
upgraded() { curl -s "http://127.0.0.1:$PORT/SnapshotCloneService?Version=1.5&Action=GetCaller" | jq -e ".Format == $FORMAT"; }
io() { qemu-io -f raw "${@:3}" -c "$2" "nbd+unix:///$1?socket=/srv/m1.sock"; }

PATH=$old
start_all --bootstrap
await localsnap volume create /v 1G
await io /v 'write -P 1 0 8M'
localsnap snapshot create /v@before
localsnap cluster backup /srv/metadata
stop_all

PATH=$new
start_all
await upgraded
await io /v 'write -P 2 0 4M'
localsnap snapshot create /v@after
io /v 'write -P 3 16M 4k'
localsnap volume create /new 1G
io /new 'write -P 4 0 1M'
stop_all

PATH=$old
rm -r /srv/m1/server
localsnap cluster restore /srv/metadata --id m1 --server "m1=127.0.0.1:$PORT" --data /srv/m1/server
start_all
await localsnap cluster accept-access --yes
await io /v 'read -P 2 0 4M'
io /v 'read -P 1 4M 4M'
io /v 'read -P 3 16M 4k'
io /v@before 'read -P 1 0 8M' -r
await io /v 'write -P 5 0 1M'
localsnap copyset verify
if localsnap volume show /new || localsnap snapshot show /v@after; then fail "the manual says that these are lost"; fi
