#!/bin/sh
# The way back from an upgrade of this machine. It is a script because it must need neither the new
# program nor the client.
#   guard wait      returns unless the upgrade is confirmed in time; shoal-guard.service runs this
#   guard confirm   keeps the new program; fails if the guard has already returned
#   guard return    puts the former program back, and restarts the daemon
#   guard forget    deletes the former program and the guard
# The state is the name of one empty file: armed, confirmed, returning or returned.
set -eu
cd /usr/local/lib/shoal
program='' patience=''
# shellcheck disable=SC1091 # the upgrade writes the file
. ./settings

become() { mv "$1" "$2" && sync .; }

# A new program that hangs with the lock must not block the way back.
lock() { exec 9>lock && { flock --wait 120 9 || true; }; }

main_pid() { systemctl show --property=MainPID --value shoal.service; }

restore_package() {
	[ -e old.deb ] || return 0
	# The package's own restart would wait for a daemon that hangs.
	SYSTEMD_OFFLINE=1 dpkg --install --force-confold old.deb >/dev/null && rm old.deb && systemctl daemon-reload
}

go_back() {
	[ -e returning ] || return 0
	cp -p old "$program.old"
	sync "$program.old"
	mv "$program.old" "$program"
	! command -v restorecon >/dev/null || restorecon "$program"
	restore_package || true
	sync "$program" "${program%/*}"
	# A daemon that exits at once has used up the starts that systemd allows.
	systemctl reset-failed shoal.socket shoal.service || true
	systemctl start shoal.socket || true
	former=$(main_pid)
	systemctl restart --no-block shoal.service
	# The client must not take the ending daemon for the former one. systemd kills it after a minute.
	while [ "$former" != 0 ] && [ "$(main_pid)" = "$former" ]; do sleep 0.2; done
	become returning returned
	# Another dpkg may hold the lock for a while. The daemon does not wait for it.
	for _ in $(seq 30); do
		! restore_package || return 0
		sleep 3
	done
	echo "the former program is back, but not its package: run dpkg --install $PWD/old.deb" >&2
	exit 1
}

case $1 in
wait)
	[ ! -e armed ] || sleep "$patience"
	lock
	[ ! -e armed ] || become armed returning
	go_back
	;;
confirm)
	lock
	[ ! -e armed ] || become armed confirmed
	[ -e confirmed ] || { echo "the guard has put the former program back" >&2 && exit 1; }
	;;
return)
	lock
	[ ! -e armed ] || become armed returning
	[ ! -e confirmed ] || become confirmed returning
	go_back
	;;
forget)
	lock
	rm -f armed confirmed returning returned
	systemctl disable --now shoal-guard.service 2>/dev/null || true
	rm -f /etc/systemd/system/shoal-guard.service old old.deb new new.deb guard settings
	systemctl daemon-reload
	;;
*) exit 2 ;;
esac
