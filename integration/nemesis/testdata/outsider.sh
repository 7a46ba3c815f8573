# Functions for the shell of an outsider, which is bash or busybox.

# eventually COMMAND... repeats the command until it succeeds, for up to 90 seconds.
eventually() {
  deadline=$(($(date +%s) + 90))
  until "$@" >waited 2>&1; do
    [ "$(date +%s)" -lt $deadline ] || { cat waited /run/localsnap/relays/*/log; return 1; }
    sleep 0.1
  done
}

# fails PATTERN COMMAND... succeeds if the command fails with a message that matches.
fails() {
  pattern=$1; shift
  if "$@" >refusal 2>&1; then return 1; fi
  cat refusal
  grep -q -e "$pattern" refusal
}

# bare COMMAND... runs the command as sudo would: without the variables that lead to the cluster.
bare() { (cd /; unset LOCALSNAP_SERVERS LOCALSNAP_TOKEN_FILE SSL_CERT_FILE; "$@"); }
shows() { localsnap attached | grep "$1"; }
writes() { dd if=/dev/urandom of=/srv/db/written bs=4k count=1 conv=fsync status=none; }

# relays prints the process IDs of this machine's relays. The bracket keeps grep from finding itself.
relays() { grep -ls "${LOCALSNAP_DISKS%s}[s]" /proc/[0-9]*/cmdline | cut -d/ -f3; }
no_relay() { [ -z "$(relays)" ]; }
kill_relay() { kill -9 $(relays); }
kill_worker() {
  for pid in $(relays); do
    if grep -q LOCALSNAP_RELAY_WORKER /proc/$pid/environ; then kill -9 $pid; return; fi
  done
  return 1
}

export PGHOST=/srv/db/pg PGUSER=postgres
pg() { (cd /; exec /usr/bin/setpriv --reuid "$(id -u postgres)" --regid "$(id -g postgres)" --clear-groups "$(ls /usr/lib/postgresql/*/bin/$1 | tail -1)" $2); }

create_database() {
  if [ -d /postgres ]; then # the virtual machine comes with one
    cp -a /postgres $PGHOST && chown -R postgres $PGHOST
  else
    install -d -o postgres $PGHOST && pg initdb "--no-sync --no-locale --data-checksums --wal-segsize 1 -D $PGHOST" >/dev/null
  fi && sync -f /srv/db
}

# Without checkpoints, the recovery depends on every page of the log.
start_database() {
  pg postgres "-D $PGHOST -k $PGHOST -c listen_addresses= -c shared_buffers=1MB -c checkpoint_timeout=1d
    -c dynamic_shared_memory_type=mmap -c recovery_init_sync_method=syncfs" &
  database=$!
  eventually psql -c 'CREATE TABLE IF NOT EXISTS beats (n int PRIMARY KEY)'
}
crash_database() { kill -QUIT "$(head -1 $PGHOST/postmaster.pid)" && wait $database; }

# The file "acknowledged" gets a line for each commit.
start_load() {
  : >acknowledged
  seq 1000000 | sed 's/.*/INSERT INTO beats SELECT & FROM pg_sleep(0.01);/' | psql -v ON_ERROR_STOP=1 >>acknowledged &
}
has_commits() { [ "$(wc -l <acknowledged)" -ge "$1" ]; }
commits() { eventually has_commits $(($(wc -l <acknowledged) + 10)); }
waits_for_disk() { awk '{exit $2 == 0}' "/sys/block/$(basename "$(readlink /dev/disk/by-localsnap/db)")/inflight"; }
has_all_commits() {
  count=$(wc -l <acknowledged)
  echo "$count transactions were acknowledged"
  [ "$(psql -Atc "SELECT count(*) FROM beats WHERE n <= $count")" = "$count" ]
}
