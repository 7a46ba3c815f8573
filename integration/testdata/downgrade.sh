# The story of TestServerDowngrade. It follows nodes.sh, and finds the previous version in ./previous.
# The third server keeps that version, so the format stays, and the first two can change back and forth.
new=$(command -v localsnap) old=$here/previous/localsnap
members=() servers=()
for i in 1 2 3; do members+=(--server "s$i=127.0.0.$i:$PORT"); done
export LOCALSNAP_SERVERS=127.0.0.1:$PORT,127.0.0.2:$PORT,127.0.0.3:$PORT

serve() { # NUMBER BINARY
  "$2" server --id "s$1" --data "/srv/s$1" --linger 0s "${members[@]}" >>"/srv/s$1.log" 2>&1 &
  servers[$1]=$!
}
halt() { kill "$2" "${servers[$1]}"; wait "${servers[$1]}" || true; } # NUMBER SIGNAL
healthy() { [ "$(localsnap cluster status | grep -Ec '(leader|voter) +healthy')" = 3 ]; }
api() { curl -sS "${@:2}" "http://127.0.0.1:$PORT/SnapshotCloneService?Version=1.5&User=root&Action=$1"; }
snapshotted() { ls "/srv/s$1/snapshots" | grep -qv tmp; }

# round BINARY restarts the first server after a stop, and the second after a crash. Each must then
# lead with all earlier changes, and make another one.
path=
round() {
  halt 1 -TERM; serve 1 "$1"; await healthy
  halt 2 -KILL; serve 2 "$1"; await healthy
  for i in 2 1; do
    await localsnap cluster transfer --to "s$i"
    path=$path/d
    localsnap volume mkdir "$path"
  done
}

for i in 1 2 3; do serve $i "$old"; done
await healthy
round "$new"

# Enough entries for Raft snapshots, which the previous version must then read.
api 'CreateDir&File=/many[1-8300]' -Z --parallel-max 32 --parallel-immediate >/dev/null
for i in 1 2; do await snapshotted $i; done
rm /srv/s2/fsm.db

round "$old"
round "$new"
halt 3 -TERM; serve 3 "$new"
upgraded() { api GetCaller | jq -e ".Format == $FORMAT"; }
await upgraded
round "$new"
if grep -E 'damaged|differs' /srv/s?.log; then fail "a server has taken the other version's files for damaged"; fi

# The previous version must now refuse a directory after a crash and after a stop, even if no
# fsm.db shows the new format, and must leave its log usable.
for signal in -KILL -TERM; do
  await test -e /srv/s2/raft.db.journal
  await healthy
  halt 2 $signal
  rm /srv/s2/fsm.db
  serve 2 "$old"
  # The previous version decodes a whole batch first, so it can refuse a binary entry before it applies the upgrade.
  await grep -Eq "format $FORMAT|unknown command type .*: install the version that the other servers run" /srv/s2.log
  if wait "${servers[2]}"; then fail "the previous version has run on a directory of the new format"; fi
  : >/srv/s2.log
  serve 2 "$new"
  await healthy
done
round "$new"
