#!/bin/sh
# Prints the facts about a machine as NAME=VALUE. It must work without Shoal, and with a broken one.
folder=/usr/local/lib/shoal

digest() { [ ! -f "$2" ] || echo "$1=$(sha256sum <"$2" | cut -d ' ' -f 1)"; }

echo "system=$(uname -s)"
echo "processor=$(uname -m)"
echo "hostname=$(uname -n)"
echo "boot=$(cat /proc/sys/kernel/random/boot_id)"
echo "time=$(date +%s)"

if [ -d /run/systemd/system ]; then
	echo "systemd=yes"
	program=$(systemctl show --property=ExecStart --value shoal.service | sed -n 's/^{ path=\([^;]*\) ;.*/\1/p')
	[ -z "$program" ] || echo "unit=yes"
fi
program=${program:-$(command -v shoal)}
if [ -n "$program" ]; then
	echo "program=$program"
	digest installed "$program"
	! dpkg-query --search "$program" >/dev/null 2>&1 || echo "package=yes"
fi
digest staged "$folder/new"
[ ! -e /var/lib/shoal/cluster/node.json ] || echo "membership=yes"
# UDP port 7946, in hexadecimal.
! cat /proc/net/udp /proc/net/udp6 2>/dev/null | grep -q '^ *[0-9]*: [0-9A-F]*:1F0A ' || echo "tunnel-port=taken"

for marker in armed confirmed returning returned; do
	[ ! -e "$folder/$marker" ] || echo "marker=$marker"
done
for path in /usr /bin /lib /lib64; do
	[ ! -e "$path" ] || echo "system-folder=$path"
done
