#!/bin/sh
# Takes as much of one resource as the container gets: greedy.sh compute|allocate SIZE|write|download
set -eu

# Runs a command that moves 3 MiB, and fails if it was too fast for about 1 MiB a second. The margin
# allows for the short burst that the kernel grants at the start.
transfer() {
  busybox time -f %e -o /tmp/seconds "$@"
  awk '{ print "3 MiB took", $1, "s:", ($1 >= 2 ? "limited" : "NOT limited"); exit $1 < 2 }' /tmp/seconds
}

# Prints how often the kernel has paused this container. The paths are those of cgroup v2 and v1.
pauses() {
  cat /sys/fs/cgroup/cpu.stat /sys/fs/cgroup/cpu/cpu.stat 2>/dev/null | sed -n 's/^nr_throttled //p'
}

case $1 in
  compute)
    busybox time -f %P -o /tmp/share timeout 2 sh -c 'trap "exit 0" TERM; while :; do :; done'
    # A busy machine also gives a small share, so only the pauses prove the limit.
    [ "$(pauses)" -gt 0 ] || { echo "NOT limited" && exit 1; }
    echo "got $(cat /tmp/share) of a processor, and was paused $(pauses) times: limited" ;;
  allocate)
    dd if=/dev/zero of=/dev/null bs="$2" count=1 status=none
    echo "got $2" ;;
  write) transfer dd if=/dev/zero of=/dev/scratch bs=64k count=48 oflag=direct status=none ;;
  download) transfer wget -q -O /dev/null http://files/large ;;
esac
