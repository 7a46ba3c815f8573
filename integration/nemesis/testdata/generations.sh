# Runners for TestJobGenerations. Each has its own records, and runs one job after the other until the file "stop" exists.
# The directory "trace" gets these files for each job, whose ID is RUNNER-NUMBER:
#
#   ID.saw      the generation and its author, as the job has found them
#   ID.said     the messages of run
#   ID.status   its exit status
#   ID.touched  exists if the test has killed a part of the job

mkdir -p trace

# The job checks that all files are of one generation, and writes the next one in several steps. A job with a private
# copy first waits until its image has been pruned.
cat >next <<'END'
set -e
cd "$1"
read -r generation author <head
touch "$OLDPWD/trace/seen-$generation"
if [ "${JOB%-*}" != probe ] && ! grep -q '"Draft"' $LOCALSNAP_DISKS/*/*disk.json; then
  until [ -e "$OLDPWD/trace/seen-$((generation + 4))" ] || [ -e "$OLDPWD/stop" ]; do sleep 0.5; done
fi
[ "$(cat data/* | uniq)" = "$generation $author" ]
[ "$(cat data/* | wc -l)" = 40000 ]
echo "$generation $author" >"$OLDPWD/trace/$JOB.saw"
for file in 1 2 3 4; do
  rm data/$file
  yes "$((generation + 1)) $JOB" | head -10000 >data/$file
  if [ $file = 2 ]; then sync -f .; fi
done
echo "$((generation + 1)) $JOB" >head
END

# seed creates the image volume /image with generation 0. Its small journal has soon taken all the space that it needs.
seed() {
  mkdir -p tree/data && echo 0 seed >tree/head && for file in 1 2 3 4; do yes '0 seed' | head -10000 >tree/data/$file; done &&
    mkfs.ext4 -q -b 4096 -J size=4 -E lazy_itable_init=0 -d tree seed.img 64M && localsnap volume import --exact seed.img /image && localsnap image enable /image
}

# local_flags RUNNER gives each runner but r1 a local directory. r0 and r5 share one, r3 has a tiny cache, and r2
# returns to each of its caches only after several generations.
local_flags() {
  case $1 in
    r1) ;;
    r0 | r5) echo --local-dir local-shared ;;
    r2) echo --local-dir local-r2-$(($(ls trace | grep -c '^r2-.*status') % 5)) ;;
    r3) echo --local-dir local-r3 --local-size 1M ;;
    *) echo --local-dir local-$1 ;;
  esac
}

# one_job RUNNER ID FLAG...
one_job() {
  runner=$1 id=$2; shift 2
  JOB=$id LOCALSNAP_DISKS=$LOCALSNAP_DISKS/$runner localsnap run $driver $(local_flags $runner) /image --mount /srv/$runner "$@" -- sh -c '
    sed -n "s/^  \"ID\": \"\(.*\)\",/\1/p" $LOCALSNAP_DISKS/*/*disk.json >>ids; exec sh next $0' /srv/$runner 2>trace/$id.said &
  echo $id $! >current.$runner.new && mv current.$runner.new current.$runner
  wait $!
  echo $? >trace/$id.status
}

# start_runner RUNNER FLAG...
start_runner() {
  (
    name=$1; shift
    until [ -e stop ]; do one_job $name $name-$(($(ls trace | grep -c "^$name-.*status") + 1)) "$@"; done
  ) 2>/dev/null &
  runners="$runners $!"
}
stop_runners() { touch stop; wait $runners; runners=; rm stop; }

# parts RUNNER prints the processes of a runner: run, its helpers, the command, and the programs that serve its disk.
# The helpers get few variables, but each of those processes has one that names the runner's records.
parts() {
  grep -lsE "LOCALSNAP_(DISKS|KEEPER_RECORD)=$LOCALSNAP_DISKS/$1" /proc/[0-9]*/environ | cut -d/ -f3
}

# is_relay PID includes the process that serves local writes. It also looks for their flag, because the arguments of
# nbdfuse and qemu-nbd name the relay's socket.
is_relay() { grep -qsE 'rela[y]|overla[y]' /proc/$1/cmdline && grep -qs -e '--stat[e]' /proc/$1/cmdline; }

# strike RUNNER FAULT hits the current job of a runner.
strike() {
  read -r id pid <current.$1 || return 0
  victims=
  case $2 in
    cancel | job) victims=$pid ;;
    runner) victims=$(parts $1) ;;
    relay) for part in $(parts $1); do if is_relay $part; then victims="$victims $part"; fi; done ;;
  esac
  if [ -e trace/$id.status ] || [ -z "$victims" ]; then return 0; fi

  # A cancellation is the mildest fault, so it must not replace the record of an earlier one.
  if [ $2 != cancel ] || [ ! -e trace/$id.touched ]; then echo $2 >trace/$id.touched; fi
  if [ $2 = cancel ]; then kill $victims; else kill -9 $victims; fi 2>/dev/null
  return 0
}

# report prints a line for each job: its ID, its status, what it saw, and whether it has saved and was touched.
report() {
  for file in trace/*.status; do
    job=${file%.status}
    echo "job ${job#trace/} $(cat $file) $(cat $job.saw 2>/dev/null | grep . || echo -1 none) $(grep -c 'saved /image@' $job.said) $(cat $job.touched 2>/dev/null || echo alone)"
  done
}
