# Live moves. All commands run at west, which has the only ssh login.

# live_move HOST [ARGUMENTS] prints the command that moves the guests to that host.
live_move() {
	local verb=failover
	[[ $1 == west ]] || verb='--context east failback'
	echo "tidemark $verb --plan $PLAN --live ${2-}"
}

other_host() { [[ $1 == east ]] && echo west || echo east; }

# settled_at HOST [GUESTS] demands that the guests run there alone, beside their primaries, and start with that host.
settled_at() {
	local guest
	for guest in ${2:-${GUESTS[*]}}; do
		guests_are "$1" running "$guest"
		guests_are "$(other_host "$1")" 'shut off' "$guest"
		prints "$1" "virsh dominfo $guest" '^Autostart: *enable'
		prints "$1" "$OPERATOR mirror status vms/$guest -o json" '"role": *"master"'
	done
	await_records "$1" "${2-}"
}

reboot_host() { shut_down "$1" && power_on "$1"; }

# The guide patches east. West is free then, and is patched while the guests run at east.
patch_both_hosts() {
	refuses west "$(live_move west --force)" 'needs both hosts'
	refuses west "$(live_move west '--at now-1m')" 'moment\|--at'
	sed 's/^apt upgrade.*/true/' "$GUIDE" | awk '/^## /{ here = $0 == "## Patch a host" } here' >"$work/patch.md"
	type_in west "$(grep -m 1 'failover .*--live' "$work/patch.md")"
	on_screen "$(grep -m 1 'failback .*--only' "$work/patch.md")"
	settled_at west
	reboot_host east
	check_guests west
	eventually type_in west "$(grep 'failback .*--live' "$work/patch.md" | tail -n 1)"
	settled_at east
	reboot_host west
}

stage_patch() {
	without_reboot patch_both_hosts
	await_ok
}

# A guest that is off stays so, and one with a skipped disk keeps the others from moving.
stage_live_refusals() {
	on east 'virsh shutdown db'
	eventually guests_are east 'shut off' db
	on east 'qemu-img create -q -f raw /var/lib/libvirt/images/scratch.raw 1M
		virsh attach-disk web /var/lib/libvirt/images/scratch.raw vdz --persistent
		tidemark guest protect web vms/web --skip vdz'
	refuses west "$(live_move west --dry-run)" 'cannot migrate: its disk vdz'
	refuses west "$(live_move west)" 'nothing was changed'

	prints west "$(live_move west '--only db')" 'failback .*--live --only vms/db$'
	guests_are west 'shut off' db
	prints west 'virsh dominfo db' '^Autostart: *enable'
	on west "$(live_move east '--only db')"
	on east 'virsh shutdown web'
	eventually guests_are east 'shut off' web
	on east 'virsh detach-disk web vdz --config; virsh start web; virsh start db; tidemark guest protect web vms/web --include vdz'
	check_guests east
	await_ok
}

migrate_by_hand() {
	on west 'virsh autostart --disable web
		virsh -c qemu+ssh://root@east.example.org/system migrate --live --persistent web qemu:///system tcp://west.example.org'
	eventually prints west 'virsh dominfo web' '^Autostart: *enable'
	eventually prints west "$OPERATOR status" 'disks of these guests are at the other site'
	on west "$(live_move west '--only web')"
	settled_at west web
	on west "$(live_move east '--only web')"
}

stage_by_hand() {
	without_reboot migrate_by_hand
	await_ok
}

# hold HOST OPERATION makes libvirt wait in that call of its hooks, until let_go.
hold() {
	printf '%s\n' '#!/bin/sh' 'cat >/dev/null' 'while [ -e "/run/hold-$2" ]; do touch /run/held; sleep 0.2; done' >"$work/$1/etc/libvirt/hooks/qemu.d/a-hold"
	on "$1" "chmod +x /etc/libvirt/hooks/qemu.d/a-hold; rm -f /run/held; touch /run/hold-$2"
}

let_go() { for host in east west; do on $host 'rm -f /run/hold-* /run/held'; done; }

signal_move() { on west "systemctl kill --kill-whom main --signal $1 live-move"; }

# reach STEP FROM TO begins a live move of web, and returns while that is at the step.
reach() {
	case $1 in
	prepare) hold "$3" prepare ;;
	memory | sent) on "$2" 'virsh migrate-setspeed web 2' ;;
	left) hold "$2" release ;;
	esac
	on west "systemctl reset-failed; systemd-run --quiet --unit live-move --property KillMode=process --setenv HOME=/root $(live_move "$3" '--only web')"
	case $1 in
	prepare) eventually on "$3" 'test -e /run/held' ;;
	memory | sent) eventually prints "$2" 'virsh domjobinfo web' '^Memory processed: *[1-9]' ;;
	left) eventually on "$2" 'test -e /run/held' ;;
	esac
	if [[ $1 == sent ]]; then # the source has sent everything, and the command has not yet told the destination
		signal_move STOP
		on "$2" 'virsh migrate-setspeed web 10000'
		eventually guests_are "$2" 'paused (migrating)' web
		eventually prints "$2" 'virsh domjobinfo web' '^Job type: *None\|^Memory remaining: *0'
	fi
}

# interrupt kill|cut STEP TO interrupts a live move of web, and repeats it.
interrupt() {
	local from
	from=$(other_host "$3")
	echo "-- $*"
	reach "$2" "$from" "$3"
	if [[ $1 == kill ]]; then
		signal_move KILL
	else
		cut_link
		signal_move CONT
	fi
	let_go
	eventually on west '! systemctl --quiet is-active live-move'
	[[ $* != 'kill sent east' ]] || await_condition west guest_move_unfinished
	mend_link
	# When the interrupted migration ends, libvirt brings its low speed back. That takes many passes over the memory, in which the
	# emulator of qemu before 9.0 can miss changed pages.
	while on "$from" 'virsh migrate-setspeed web 10000' &>/dev/null; do sleep 0.3; done &
	eventually on west "$(live_move "$3" '--only web')"
	kill $! || true
	settled_at "$3" web
}

interrupt_each_step() {
	local step
	for step in prepare memory sent left; do
		interrupt "$1" $step west
		interrupt "$1" $step east
	done
}

stage_live_killed() {
	without_reboot interrupt_each_step kill
	await_ok
}

stage_live_cut() {
	without_reboot interrupt_each_step cut
	await_ok
}
