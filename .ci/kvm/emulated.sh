# A host that qemu emulates, on the containers' network. It is slow, but has Debian's kernel, and so AppArmor.

is_emulated() { pgrep --pidfile "$work/$1.qemu" qemu-system &>/dev/null; }

end_emulation() {
	kill "$(<"$work/$1.qemu")"
	eventually is_off "$1"
}

# log_in HOST COMMAND. One connection serves all commands, because a login takes seconds.
log_in() {
	timeout --foreground 900 nsenter --net="/run/netns/$network-switch" ssh -q -F none -i "$work/key" -o BatchMode=yes \
		-o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -o ControlMaster=auto -o ControlPath="$work/$1.ssh" \
		-o ControlPersist=60 -o ServerAliveInterval=30 "root@192.0.2.${NUMBER[$1]}" "$2"
}

# new_emulated_host HOST PACKAGE
new_emulated_host() {
	local root=$work/$1 options='root=/dev/nvme0n1 rw console=ttyS0 quiet net.ifnames=0 no_timer_check cryptomgr.notests mitigations=off'
	unpack_kernel
	install_host "$1" "$2" bookworm
	cp -a "$KERNEL/lib/modules" "$root/lib/"
	chroot "$root" depmod "$(ls "$KERNEL/lib/modules")"
	printf '%s\n' '[Match]' Name=eth0 '[Network]' "Address=192.0.2.${NUMBER[$1]}/24" >"$root/etc/systemd/network/eth0.network"
	echo 'kernel.printk_ratelimit = 0' >"$root/etc/sysctl.d/every-denial.conf"
	systemctl --quiet --root "$root" enable systemd-networkd
	umount "$root"
	ip -n "$network-switch" -batch - <<-END
		address add 192.0.2.254/24 dev switch
		tuntap add $1 mode tap
		link set $1 up master switch
	END
	nsenter --net="/run/netns/$network-switch" qemu-system-x86_64 -accel tcg -smp 2 -m 3072 -nodefaults -display none \
		-daemonize -pidfile "$work/$1.qemu" -serial "file:$work/$1.console" -kernel "$KERNEL"/boot/vmlinuz-* -append "$options" \
		-drive "file=$root.disk,format=raw,if=none,id=disk,cache=unsafe" -device nvme,drive=disk,serial=root \
		-netdev "tap,id=link,ifname=$1,script=no,downscript=no" -device virtio-net-pci,netdev=link
	within=900 eventually prints "$1" 'virsh net-list --name' default
}
