# Starts PostgreSQL under pgbench, for the script that follows. The test defines site_a, site_b and GROUPED.
PATH=$PATH:$(ls -d /usr/lib/postgresql/*/bin | tail -1)
repo=$PWD/repo
mkdir "$repo"
awk '$1 ~ "^/dev/loop" && $2 ~ "^/tmp/" { print $2 }' /proc/mounts | xargs -r umount -l || true # disks of other tests
mount -t tmpfs tmpfs /srv
cd /srv
pg() { runuser -u postgres -- "$@"; }
export PGHOST=/srv/data/pg

# up DIRECTORY [FLAG...] mounts the two volumes of a directory. down stops the server and detaches them.
up() { for v in data log; do localsnap attach --fuse "$1/$v" --mount /srv/$v "${@:2}" >/dev/null; done; }
down() { pg pg_ctl stop -s -D $PGHOST -m immediate || true; for v in data log; do localsnap detach "$1/$v" >/dev/null; done; }
# Small buffers and a small log make pages reach the data volume all the time.
serve() { pg pg_ctl start -s -t 120 -D $PGHOST -l $PGHOST/log -o "-h '' -k $PGHOST -c shared_buffers=1MB -c max_wal_size=2MB -c min_wal_size=2MB"; }

# check DIRECTORY [COUNT] recovers the database, and compares the sums that each transaction of pgbench keeps equal.
# The database must have at least COUNT transactions.
failed=0
check() {
  up "$1"
  rm -f $PGHOST/postmaster.pid $PGHOST/.s.PGSQL.*
  if serve && pg pg_amcheck --install-missing --heapallindexed --parent-check postgres &&
    pg psql -Atc "SELECT count(*) FROM pgbench_history HAVING count(*) >= ${2:-1} AND sum(delta) = ALL (SELECT sum(abalance) FROM pgbench_accounts
      UNION SELECT sum(tbalance) FROM pgbench_tellers UNION SELECT sum(bbalance) FROM pgbench_branches)" | grep .; then
    echo "$1 has recovered"
  else
    echo "$1 is corrupt: $(tail -n 4 $PGHOST/log)" >&2
    failed=1
  fi
  down "$1"
}
# The commands run as on another machine, so that they do not freeze the file systems.
remote() { LOCALSNAP_DISKS=/srv/none localsnap "$@"; }

site_a
localsnap volume mkdir /pg
for v in data log; do localsnap volume create /pg/$v 1G; done
if $GROUPED; then localsnap group add pg /pg/data /pg/log; fi
up /pg --fs ext4
install -d -o postgres -m 700 $PGHOST /srv/log/pg
pg initdb --no-sync --data-checksums --wal-segsize 1 -D $PGHOST -X /srv/log/pg >/dev/null
serve
pg pgbench -iq postgres
sync -f /srv/data /srv/log
pg pgbench -n -c 4 -T 400 postgres >/dev/null 2>&1 &
bench=$!
until [ "$(pg psql -Atc 'SELECT count(*) FROM pgbench_history')" -gt 200 ]; do sleep 0.1; done
