# Further functions for the shell of an outsider that runs jobs.

mounted() { grep -q " $1 " /proc/self/mountinfo; }
unmounted() { ! mounted "$1"; }
ended() { [ ! -e /proc/$1/cwd ]; }
gone() { localsnap volume show "$1" 2>&1 | grep -q 'does not exist'; }

# expiry VOLUME prints when a clone expires, in seconds since the epoch.
expiry() { localsnap volume show "$1" --json | sed -n 's/.*"Expires": \([0-9]*\)[0-9]\{6\}.*/\1/p'; }
expires_after() { [ "$(expiry "$1")" -gt "$2" ]; }

# renewed VOLUME waits until the expiry has moved by more than a second. Each tick of the cluster's clock can move it a little.
renewed() { before=$(expiry "$1") && [ -n "$before" ] && eventually expires_after "$1" $((before + 1)); }

# devices prints the block devices that are connected to a volume.
devices() {
  for id in $(sort -u ids 2>/dev/null); do grep -ls "/$id/volume" /sys/block/loop*/loop/backing_file || true; done
  if [ -e /sys/module/nbd ] && [ -z "$driver" ]; then ls /sys/block/nbd*/pid 2>/dev/null; fi
  return 0
}
no_devices() { ! devices | grep .; }

# remember adds the disks that are recorded in a directory to those that devices looks for. Loop devices are global.
remember() { sed -n 's/^  "ID": "\(.*\)",/\1/p' ${1:-$LOCALSNAP_DISKS}/*/*disk.json >>ids; }

# helpers prints the process IDs of the programs that serve disks.
helpers() {
  relays # also finds localsnap-disk
  grep -lsxE 'nbdfuse|qemu-nbd|localsnap-keep' /proc/[0-9]*/comm | while read -r file; do
    if [ "$(readlink ${file%comm}ns/mnt)" = "$(readlink /proc/self/ns/mnt)" ]; then echo $file | cut -d/ -f3; fi
  done
}
named() { for pid in $(helpers); do if grep -qsx "$1" /proc/$pid/comm; then echo $pid; fi; done; }

# clean succeeds if no disk has left anything on this machine or in the cluster.
clean() {
  ! { localsnap attached | sed 1d; helpers; devices; ls /run/localsnap/overlays 2>/dev/null; grep ' /srv/' /proc/self/mountinfo; } | grep . &&
    ! { localsnap volume list; localsnap volume list /RecycleBin; localsnap reservation list; } | grep -E 'copy-|run-|disk:'
}

# golden VOLUME creates the image VOLUME@v1, with the file "file".
golden() {
  localsnap volume create $1 1G && localsnap attach $driver --fs ext4 --mount /srv/golden $1 && echo golden >/srv/golden/file &&
    localsnap detach /srv/golden && localsnap snapshot create $1@v1
}

# unprivileged COMMAND... runs the command in /srv/home, as a user who has the same token.
unprivileged() (
  if [ ! -d /srv/home ]; then
    mkdir /srv/home && cp "$(command -v localsnap)" ci.token authority.pem /srv/home && chown -R 65534 /srv/home || exit
  fi
  cd /srv/home
  HOME=$PWD XDG_CONFIG_HOME=$PWD PATH=$PWD:$PATH exec /usr/bin/setpriv --reuid 65534 --regid 65534 --clear-groups "$@"
)

# contained SCRIPT runs a script in a container, whose end kills all its processes. No process outside has its mounts.
contained() {
  /usr/bin/unshare --pid --fork /usr/bin/unshare --mount --mount-proc sh -ec "mount -t tmpfs tmpfs /run; export LOCALSNAP_DISKS=/run/disks; driver=$driver; . ./jobs; $1"
}

# idle succeeds if no nbd device has had a request for half a second. A container that ends with such a request in flight
# cannot exit, and ext4 sends its discards only after a sync has returned.
idle() {
  requests() { cat /sys/block/nbd*/stat 2>/dev/null || true; }
  before=$(requests) && sleep 0.5 && [ "$(requests)" = "$before" ]
}

# run VOLUME ARGUMENT... runs a job with its disk at /srv/db.
run() { localsnap run $driver --mount /srv/db "$@"; }

# exits STATUS COMMAND... succeeds if the command has that status. Its messages are in the file "said".
exits() {
  status=$1; shift
  "$@" 2>said
  got=$?
  cat said
  [ $got = $status ] || { echo "the status is $got"; return 1; }
}

# pause ARGUMENT... starts a job on /image in the background, and sets $job to its process ID. The job writes to its disk,
# and waits for "resume SCRIPT". It ignores the script's errors. resume has the job's status.
pause() {
  rm -f started resumed
  localsnap run $driver --mount /srv/db /image "$@" -- sh -c \
    'echo unsaved >/srv/db/file; sync -f /srv/db; echo $$ >started; until [ -s resumed ]; do sleep 0.1; done; sh resumed; true' 2>said &
  job=$!
  eventually test -s started && remember && { [ -z "$LOCALSNAP_LOCAL_DIR" ] || named localsnap-disk | grep .; }
}
resume() {
  echo "${1:-true}" >resumed
  wait $job
  status=$?
  cat said
  return $status
}

# unsaved succeeds if the newest image of /image has the file "file" with the line "saved", and if nothing else is left.
unsaved() { run /image -- grep -x saved /srv/db/file && eventually clean; }
images() { localsnap snapshot list $1 | sed 1d | wc -l; }

# holder prints the process ID of the process that holds the disk of a job.
holder() { grep -ls 'job-dis[k]' /proc/[0-9]*/cmdline | while read -r file; do grep -ls "$LOCALSNAP_DISKS" ${file%cmdline}environ | cut -d/ -f3; done; }

# need_fuse loads the modules that a virtual machine lacks for --local-dir.
need_fuse() { for module in /fuse/*; do if [ -e $module ]; then insmod $module; fi; done; test -e /dev/fuse; }

# small_cgroup SIZE creates $cgroup with a memory limit, in either version of cgroups. limited COMMAND... runs in it.
small_cgroup() {
  mkdir cgroups && own=$(sed -n 's/.*:memory://p' /proc/self/cgroup) && cgroup=$PWD/cgroups$own/job-$(cat /proc/sys/kernel/random/uuid) || return
  if [ -n "$own" ]; then
    mount -t cgroup -o memory none cgroups && mkdir $cgroup && echo $1 >$cgroup/memory.limit_in_bytes
  else
    mount -t cgroup2 none cgroups && echo +memory >cgroups/cgroup.subtree_control && mkdir $cgroup && echo $1 >$cgroup/memory.max
  fi
}
limited() { sh -c 'echo $$ >$0/cgroup.procs; exec "$@"' $cgroup "$@"; }
