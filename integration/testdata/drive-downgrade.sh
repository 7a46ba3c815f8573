# The story of TestDriveDowngrade. It follows nodes.sh, and finds the previous version in ./previous.
# The server keeps that version, and the only drive changes back and forth.
new=$(command -v localsnap) old=$here/previous/localsnap
export LOCALSNAP_SERVERS=127.0.0.1:$PORT
io() { qemu-io -f raw "${@:3}" -c "$2" "nbd+unix:///$1?socket=/srv/gateway/nbd.sock"; }
serve() { # BINARY
  "$1" chunkserver --data /srv/drive --listen "127.0.0.2:$PORT" --servers "$LOCALSNAP_SERVERS" >>/srv/drive.log 2>&1 &
  drive=$!
}

"$old" server --id s1 --data /srv/server --server "s1=$LOCALSNAP_SERVERS" >>/srv/server.log 2>&1 &
"$old" gateway --data /srv/gateway --servers "$LOCALSNAP_SERVERS" >>/srv/gateway.log 2>&1 &
serve "$new"
await localsnap pool set default --replicas 1 --confirm
await localsnap volume create /v 1G
localsnap volume create /image 1G
await io /image "write -P 99 0 8M"
localsnap snapshot create /image@v1

# round SIGNAL BINARY changes an old chunk and a new one, restarts the drive, and reads all snapshots. It also flattens
# three clones, which share index pages in this version. Their other version then changes one and deletes one.
rounds=0
round() {
  rounds=$((rounds + 1))
  for at in 0 $((16 * rounds))M; do await io /v "write -P $rounds $at 4k"; done
  localsnap snapshot create "/v@s$rounds"
  for clone in a b c; do
    localsnap clone create /image@v1 "/$clone$rounds"
    localsnap clone flatten --wait "/$clone$rounds"
  done
  kill "$1" "$drive"
  wait "$drive" || true
  serve "$2"
  await localsnap volume delete --now "/a$rounds"
  for part in $(seq 0 9); do await io "/b$rounds" "write -P $rounds $((256 * part))k 256k"; done
  for i in $(seq $rounds); do
    io "/b$i" "read -P $i 0 2560k" -c "read -P 99 2560k 5632k"
    io "/c$i" "read -P 99 0 8M"
    for at in 0 $((16 * i))M; do io "/v@s$i" "read -P $i $at 4k" -r; done
  done
}

round -TERM "$old"
round -TERM "$new"
round -TERM "$old"
round -KILL "$new"
round -KILL "$old"
round -TERM "$new"
kill "$drive"
wait "$drive" || true
for binary in "$old" "$new"; do "$binary" store verify /srv/drive; done
if grep -E 'damage found|is damaged|corrupt|hole|lost' /srv/drive.log; then fail "the drive has taken the other version's files for damaged"; fi
