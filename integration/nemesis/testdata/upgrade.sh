# Functions that put a verified load on the disks of an outsider. They follow outsider.sh.
disks= loaded= loads=

# start_disk NAME mounts a new volume, and starts its load.
start_disk() {
  localsnap volume create /$1 1G && localsnap attach $driver --fs ext4 --mount /srv/$1 /$1 && disks="$disks $1" && start_load_on $1
}

start_load_on() {
  mkdir -p /srv/$1/files copies/$1 && : >rounds.$1 || return
  rewrite $1 || touch failed &
  loads="$loads $!"
  loaded="$loaded $1"
  progresses
}

# start_jobs loads the draft of a running command, the draft of a job with separate steps, and a private copy.
start_jobs() {
  localsnap volume mkdir /jobs && localsnap run $driver /jobs/copied --mount /srv/job --size 1G --save -- true || return
  localsnap run $driver /jobs/command --mount /srv/command --size 1G --save -- sh -c 'touch begun; until [ -e finish ]; do sleep 1; done' &
  command=$!
  localsnap run $driver /jobs/steps --mount /srv/steps --size 1G --save --background --expires-in 2h &&
    localsnap run $driver /jobs/copied --mount /srv/copy --background --expires-in 2h &&
    eventually test -e begun && start_load_on command && start_load_on steps && start_load_on copy
}

# end_jobs ends all loads, saves both drafts, and checks their images.
end_jobs() {
  touch stop && wait $loads && touch finish && wait $command && localsnap detach /srv/steps --save && localsnap detach /srv/copy || return
  for name in command steps; do
    localsnap run /jobs/$name --mount /srv/job --local-dir local -- diff -r copies/$name /srv/job/files || return
  done
}

# rewrite NAME overwrites eight files in turn, and keeps their copies outside the disk. It reads each file before and
# after its write, and bypasses the page cache.
rewrite() (
  matches() { dd if=/srv/$1/files/$2 bs=64k iflag=direct status=none | cmp - copies/$1/$2; }
  round=0
  until [ -e stop ]; do
    file=$((round % 8)) round=$((round + 1))
    [ ! -e copies/$1/$file ] || matches $1 $file || exit
    head -c 1M /dev/urandom >copies/$1/$file
    dd if=copies/$1/$file of=/srv/$1/files/$file bs=128k oflag=direct conv=notrunc,fsync status=none && matches $1 $file || exit
    echo >>rounds.$1
  done
)

# check_snapshot NAME reads a disk of a new snapshot. Unlike the disks of volumes, it has a cache.
check_snapshot() {
  head -c 8M /dev/urandom >fixed && dd if=fixed of=/srv/$1/fixed conv=fsync status=none || return
  localsnap snapshot create /$1@fixed && localsnap attach $driver --mount /srv/snapshot /$1@fixed || return
  cmp fixed /srv/snapshot/fixed && localsnap detach /srv/snapshot
}

has_rounds() { [ -e failed ] || [ "$(wc -l <rounds.$1)" -ge "$2" ]; }

# progresses waits for a complete round on each disk.
progresses() {
  for name in $loaded; do eventually has_rounds $name $(($(wc -l <rounds.$name) + 2)) || return; done
  [ ! -e failed ]
}

# stop_disks ends the load and detaches the disks. It then checks each volume through a new disk.
stop_disks() {
  touch stop && wait && [ ! -e failed ] || return
  for name in $disks; do
    echo "$name: $(wc -l <rounds.$name) rounds"
    localsnap detach /$name && localsnap attach $driver --mount /srv/$name /$name || return
    diff -r copies/$name /srv/$name/files && umount /srv/$name || return
    e2fsck -fn /dev/disk/by-localsnap/$name && localsnap detach /$name || return
  done
}
