# The script of TestPostgresMove. It follows postgres.sh.
transactions() { pg psql -Atc 'SELECT count(*) FROM pgbench_history'; }
# move POOL moves both volumes, and waits until pgbench has continued on them.
move() {
  for v in data log; do
    remote volume move /pg/$v --pool "$1"
    localsnap volume show /pg/$v | grep -iE "^pool:? +$1\b"
  done
  local before; before=$(transactions)
  until [ "$(transactions)" -gt $((before + 100)) ]; do kill -0 $bench; sleep 0.1; done
}
# protect makes a backup, which the standby site then follows.
protect() {
  remote backup create /pg "$repo" --init
  site_b
  localsnap backup restore --all --follow "$repo"
  site_a
}

localsnap pool create fast
protect
first=$(localsnap backup list "$repo" /pg/data | awk 'NR == 2 { print $1 }')
move fast
protect
move default
protect
kill -0 $bench
committed=$(transactions)
down /pg

check /pg "$committed"
localsnap group restore "$repo" "$first" /before
check /before
localsnap group restore "$repo" /pg/data@latest /after
check /after
site_b
localsnap backup failover
check /pg
exit $failed
