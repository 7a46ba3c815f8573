# The story of TestMoveJobs. It follows nodes.sh.
set -m # without job control, background commands ignore SIGINT
start 1 --bootstrap
for i in 2 3; do start $i --servers "127.0.0.1:$PORT"; done
export LOCALSNAP_SERVERS=127.0.0.1:$PORT,127.0.0.2:$PORT,127.0.0.3:$PORT
await drives ok
await eval 'localsnap status | grep "3 of 3 healthy"'
localsnap cluster set --name office
localsnap notify set "$WEBHOOK"
await localsnap pool create fast
localsnap volume create /v 1G
io() { qemu-io -f raw "${@:3}" -c "$2" "nbd+unix:////v?socket=/srv/m$1.sock"; }
io 1 'write -P 7 0 16M'
localsnap snapshot create /v@s

# A reservation is no obstacle, but a reader of a snapshot keeps the move from ending.
hold() {
  qemu-io -r -f raw -c 'sleep 300000' "nbd+unix:////v@s?socket=/srv/m$1.sock" &
  readers[$1]=$!
}
move() { localsnap status --json | jq -r ".Moves[0].$1"; }
is() { [ "$(move State)" = "$1" ]; }
for i in 1 2 3; do hold $i; done
await eval '[ "$(localsnap volume show /v | grep -c "NBD client")" = 3 ]'

echo "Ctrl-C stops the move, and no node resumes it."
localsnap volume move /v --pool fast 2>"$here/stopped" &
await is running
kill -INT $!
wait $! && fail "an interrupted move has succeeded"
grep 'repeat the command to resume it' "$here/stopped" || fail "$(cat "$here/stopped")"
localsnap volume show /v | grep '^move .*to pool fast: stopped' || fail "volume show hides the stopped move"

echo "A hangup does not stop it."
localsnap volume move /v --pool fast &
await is running
kill -HUP $!
await eval 'move Note | grep "waiting, because"'
localsnap status | grep '^moves .*/v to pool fast: running on m' || fail "status hides the move"

echo "Another node continues after a crash."
dead=$(move Node | tr -d m)
kill -9 "${nodes[$dead]}"
await eval 'is running && [ "$(move Node)" != m$dead ]'
start "$dead" --servers "$LOCALSNAP_SERVERS"
await drives ok
kill "${readers[@]}" || true
localsnap volume move /v --pool fast
localsnap volume show /v | grep '^pool .*fast' || fail "/v is not in the new pool"
io 1 'read -P 7 0 16M' -r
await grep 'localsnap cluster backup FILE' "$here/messages"

echo "A failure sends a message, and stays a failure."
localsnap snapshot delete /v@s
localsnap snapshot create /v@s
hold 1
await eval 'localsnap volume show /v | grep "NBD client"'
localsnap volume move /v --pool default --no-wait
await eval 'move Note | grep "waiting, because"'
localsnap copyset list --wait >/dev/null
target=$(curl -s "http://127.0.0.1:$PORT/SnapshotCloneService?Version=1.5&Action=QueueMove&File=/v&Pool=default" | jq .Target)
curl -s "http://127.0.0.1:$PORT/SnapshotCloneService?Version=1.5&Action=StopMove&Target=$target&Failure=staged"
await grep 'the move of /v to pool default has failed' "$here/messages"
is failed || fail "a node has resumed a failed move"
localsnap volume move /v --cancel
cat "$here/messages"
