# The script of TestPostgresGroup, which defines site_a, site_b and GROUPED.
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

# check DIRECTORY recovers the database, and compares the sums that each transaction of pgbench keeps equal.
failed=0
check() {
  up "$1"
  rm -f $PGHOST/postmaster.pid $PGHOST/.s.PGSQL.*
  if serve && pg pg_amcheck --install-missing --heapallindexed --parent-check postgres &&
    pg psql -Atc "SELECT count(*) FROM pgbench_history HAVING sum(delta) = ALL (SELECT sum(abalance) FROM pgbench_accounts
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
scheduled() { localsnap snapshot list "/pg/$1" | grep -o '20[0-9-]*T[0-9:]*Z' | tail -1; }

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
until [ "$(pg psql -Atc 'SELECT count(*) FROM pgbench_history')" -gt 200 ]; do sleep 0.1; done

for v in data log; do
  localsnap schedule set /pg/$v --every 1d --keep 9
  until scheduled $v >/dev/null; do sleep 0.1; done
done
localsnap volume mkdir /scheduled
for v in data log; do localsnap clone create "/pg/$v@$(scheduled $v)" /scheduled/$v; done

for round in 1 2; do
  site_a
  remote backup create /pg "$repo" --init
  site_b
  localsnap backup restore --all --follow "$repo"
done
site_a
if $GROUPED; then remote backup create /pg/log "$repo"; else for v in log data; do remote backup create /pg/$v "$repo"; done; fi
kill -0 $! # pgbench has run all the time
down /pg

check /scheduled
if $GROUPED; then
  localsnap group restore "$repo" /pg/data@latest /restored
  localsnap group rollback "pg@$(scheduled data)"
  check /pg
else
  localsnap volume mkdir /restored
  for v in data log; do localsnap backup restore "$repo" /pg/$v /restored/$v; done
fi
check /restored
site_b
localsnap backup failover
check /pg
exit $failed
