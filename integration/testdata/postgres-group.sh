# The script of TestPostgresGroup. It follows postgres.sh.
scheduled() { localsnap snapshot list "/pg/$1" | grep -o '20[0-9-]*T[0-9:]*Z' | tail -1; }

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
kill -0 $bench # pgbench has run all the time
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
