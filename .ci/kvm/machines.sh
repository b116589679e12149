# The hosts east and west: containers with Debian's systemd and libvirt, on a network that leads nowhere else. All their
# state is in $work, so that a later run can go on with them.

HOST_PACKAGES=systemd,systemd-sysv,dbus,libpam-systemd,udev,kmod,procps,iproute2,iptables,openssh-server,openssh-client
HOST_PACKAGES+=,ca-certificates,jq,libvirt-daemon-system,libvirt-clients,qemu-system-x86,qemu-utils,dnsmasq-base,virtinst
HOST_PACKAGES+=,netcat-openbsd,apparmor,needrestart,e2fsprogs,ovmf,swtpm-tools
ROOTS=$CACHE/roots-$(cksum <<<$HOST_PACKAGES | cut -d' ' -f1) # has a folder for each release of Debian
declare -A NUMBER=([east]=1 [west]=2) # the end of a host's addresses

# eventually COMMAND... repeats a command until it succeeds, for $within seconds at most.
eventually() {
	local deadline=$((SECONDS + ${within:-180})) output
	until output=$("$@" 2>&1); do
		((SECONDS < deadline)) || fail "not within ${within:-180} s: $*"$'\n'"$output"
		sleep 0.5
	done
}

systemd_of() { [[ -e $work/$1.pid ]] && pgrep -P "$(<"$work/$1.pid")" -x systemd; }
is_off() { ! is_emulated "$1" && ! systemd_of "$1" >/dev/null; }

# on HOST SCRIPT runs a script as root.
on() {
	local shell=(env -i PATH=/usr/local/bin:/usr/sbin:/usr/bin HOME=/root SHELL=/bin/bash LANG=C.UTF-8 bash -eo pipefail -c "cd; $2")
	if is_emulated "$1"; then
		log_in "$1" "${shell[*]@Q}"
	else
		timeout --foreground 600 nsenter --all --target "$(systemd_of "$1")" "${shell[@]}"
	fi
}

# Both hosts keep their carrier, and the link stays as it is through their reboots.
cut_link() { ip -n "$network-switch" link set switch down; }
mend_link() { ip -n "$network-switch" link set switch up; }

# The hosts look names up only in this file.
stop_dns() { echo '127.0.0.1 localhost' >"$work/$1/etc/hosts"; }
start_dns() { printf '%s\n' '127.0.0.1 localhost' '192.0.2.1 east.example.org east' '192.0.2.2 west.example.org west' >"$work/$1/etc/hosts"; }

# Each boot has a new network namespace, or libvirt's bridge and firewall would outlive a reboot.
power_on() {
	ip netns add "$network-$1"
	ip -n "$network-switch" link add "$1" up master switch type veth peer eth0 address "02:00:00:00:00:0${NUMBER[$1]}" netns "$network-$1"
	ip -n "$network-$1" -batch - <<<"address add 192.0.2.${NUMBER[$1]}/24 dev eth0"$'\nlink set eth0 up\nlink set lo up'
	(
		enter_cgroup "$network"
		echo "$BASHPID" >"$work/$1.pid"
		export SYSTEMD_NSPAWN_API_VFS_WRITABLE=network # libvirt sets ip_forward
		exec setsid nsenter --net="/run/netns/$network-$1" systemd-nspawn --quiet --boot --register=no --keep-unit \
			--console=read-only --link-journal=no --resolv-conf=off --capability=CAP_NET_ADMIN,CAP_IPC_LOCK \
			--bind "$work/records:/srv/records" --machine "$network-$1" --directory "$work/$1"
	) </dev/null &>>"$work/$1.console" &
	disown
	eventually on "$1" 'systemctl is-active basic.target'
}

# stop_host SIGNAL HOST
stop_host() {
	kill -s "$1" "$(systemd_of "$2")"
	eventually test ! -e "/proc/$(<"$work/$2.pid")/exe"
	rm "$work/$2.pid"
	ip -n "$network-switch" link delete "$2"
	ip netns delete "$network-$2"
}

shut_down() { stop_host RTMIN+4 "$1"; }
cut_power() { stop_host KILL "$1"; }

# make_host_root RELEASE
make_host_root() {
	local root=$ROOTS/$1
	[[ ! -d $root ]] || return 0
	rm -rf --one-file-system "$root.new"
	mkdir -p "$ROOTS"
	unshare --mount mmdebstrap --quiet --variant=apt --include=$HOST_PACKAGES --dpkgopt=force-unsafe-io \
		--dpkgopt='path-exclude=/usr/share/locale/*' --aptopt='Acquire::Check-Date "false"' "$1" "$root.new"
	mv "$root.new" "$root"
}

# install_host HOST PACKAGE RELEASE leaves the package in root's folder. The host has a file system of its own, which a stage can fill.
install_host() {
	local root=$work/$1
	make_host_root "$3"
	mkfs.ext4 -q -d "$ROOTS/$3" "$root.disk" 8G >/dev/null
	mount --mkdir -o loop,nobarrier,noinit_itable "$root.disk" "$root"
	cp "$2" "$root/root"
	echo "$1" >"$root/etc/hostname"
	systemd-id128 new >"$root/etc/machine-id"
	sed -i 's/^hosts:.*/hosts: files/' "$root/etc/nsswitch.conf"
	: >"$root/etc/resolv.conf"
	start_dns "$1"
	mkdir -p "$root/etc/libvirt/qemu/networks/autostart"
	ln -s ../default.xml "$root/etc/libvirt/qemu/networks/autostart/"
	install -D -m 600 "$work/key.pub" "$root/root/.ssh/authorized_keys"
	[[ $1 == east ]] || install -m 600 "$work/key" "$root/root/.ssh/id_ed25519"
}

# new_host HOST PACKAGE [RELEASE]
new_host() {
	local root=$work/$1
	install_host "$1" "$2" "${3:-bookworm}"
	echo 'cgroup_controllers = []' >>"$root/etc/libvirt/qemu.conf" # those of version 1 are read-only in a container
	cp .ci/kvm/*.service "$root/etc/systemd/system"
	systemctl --quiet --root "$root" enable bridges.service witness.service
	power_on "$1"
}

# Replaces the hosts by an empty network.
new_network() {
	remove_hosts
	touch "$work"/{records,given-up}
	ssh-keygen -q -t ed25519 -N '' -f "$work/key"
	ip netns add "$network-switch"
	ip -n "$network-switch" link add switch up type bridge
}

first_login() { eventually on west 'ssh -q -o StrictHostKeyChecking=accept-new root@east.example.org true'; }

# new_hosts PACKAGE [EAST'S RELEASE] [WEST'S RELEASE] replaces the hosts by what the guide starts from.
new_hosts() {
	new_network
	new_host east "$1" "${2-}"
	new_guests
	new_host west "$1" "${3-}"
	first_login
	await_records east
}

remove_host() {
	! is_emulated "$1" || end_emulation "$1"
	is_off "$1" || cut_power "$1"
	! mountpoint -q "$work/$1" || umount "$work/$1"
	[[ ! -d $work/$1 ]] || rmdir "$work/$1"
	rm -f "$work/$1".{disk,console,pid,qemu}
}

remove_hosts() {
	local host cgroup
	for host in east west; do remove_host $host; done
	for host in east west switch; do
		[[ ! -e /run/netns/$network-$host ]] || ip netns delete "$network-$host"
	done
	for cgroup in $(own_cgroups); do
		[[ ! -d $cgroup/$network ]] || eventually find "$cgroup/$network" -type d -delete
	done
	rm -f "$work"/{records,given-up,key,key.pub}
}
