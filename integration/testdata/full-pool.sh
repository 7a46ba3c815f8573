# The story of TestFullPool. It follows nodes.sh.
PATH=$PATH:$(ls -d /usr/lib/postgresql/*/bin | tail -1)
export PGHOST=/srv/db/pg
pg() { runuser -u postgres -- "$@"; }

# Each drive has about 300 MiB beyond its reserve of 1 GiB. Its margin of 64 MiB gives each volume 4 MiB per hour.
for i in 1 2 3; do
  mkdir -p m$i/chunkserver
  mount -t tmpfs -o size=$((1024 + 430))M tmpfs m$i/chunkserver
  how="--servers 127.0.0.1:$PORT --role chunkserver"
  [ $i != 1 ] || how=--bootstrap
  start $i $how
done
await drives ok
await localsnap notify set "$WEBHOOK"
for v in db log; do
  await localsnap volume create /$v 1G
  localsnap attach --fuse --fs ext4 --mount /srv/$v /$v
done

install -d -o postgres -m 700 $PGHOST
pg initdb --no-sync --data-checksums --wal-segsize 1 -D $PGHOST >/dev/null
pg pg_ctl start -s -t 120 -D $PGHOST -l $PGHOST/log -o "-h '' -k $PGHOST"
pg psql -qc 'CREATE TABLE beats (at timestamptz PRIMARY KEY)'
sync -f /srv/db
localsnap schedule set /db --every 1m --keep 3
await eval "localsnap snapshot list /db | grep schedule"
# The database commits twice a second, until the file /srv/stop exists. A failure ends the loop.
while [ ! -e /srv/stop ]; do
  echo 'INSERT INTO beats VALUES (now());'
  sleep 0.5
done | pg psql -q -v ON_ERROR_STOP=1 &
database=$!
beats() { pg psql -Atc 'SELECT count(*) FROM beats'; }
commits() { local before; before=$(beats); await eval '[ "$(beats)" -gt $((before + 2)) ]'; }
commits

# The log grows until its writes wait.
(
  for i in $(seq 200); do dd if=/dev/urandom of=/srv/log/app.$i bs=4M count=1 conv=fsync status=none; done
) 2>/dev/null &
logger=$!
await grep -q ': pool default is full' "$here/messages"
message=$(awk '/^http/ { wanted = 0 } /: pool default is full/ { wanted = 1 } wanted' "$here/messages")
echo "$message"
grep -q 'Grown most in the last [^:]*: /log ' <<<"$message" || fail "the message does not blame /log"
drives full || fail "drive list does not call the drives full"
commits

# advised PATTERN runs the command of the step that matches. Further arguments are the operator's usual options.
advised() {
  local command
  command=$(grep -m1 -- "^- .*$1" <<<"$message" | sed 's/.*: //') || fail "the message has no step with: $1"
  echo "\$ $command ${*:2}"
  eval "$command ${*:2}"
}
kill $logger
advised 'stop the programs'
advised 'attach it' --fuse
rm /srv/log/app.*
advised 'delete files'
await grep -q ': pool default accepts writes again' "$here/messages"
dd if=/dev/urandom of=/srv/log/app.new bs=4M count=8 conv=fsync status=none
commits

touch /srv/stop
wait $database || fail "a commit has failed"
pause=$(pg psql -Atc 'SELECT ceil(extract(epoch FROM max(gap))) FROM (SELECT at - lag(at) OVER (ORDER BY at) AS gap FROM beats) AS gaps')
echo "the database has made $(beats) commits, at most $pause s apart"
pg pg_amcheck --install-missing --heapallindexed postgres
pg pg_ctl stop -s -D $PGHOST
for v in db log; do
  localsnap detach /$v
  localsnap attach --fuse --read-only /$v
  e2fsck -fn "$(localsnap attached --json | jq -r '.[0].Device')" || fail "the file system of /$v is not clean"
  localsnap detach /$v
done
