# What .ci/run installs on the machine, and how it describes the machine.

GUEST_KERNEL=/var/cache/tidemark-guest # e2e/harness/guest.go looks there

# The programs that this script needs, and those that tests drive from outside.
step_tools() {
	local want=(fio:fio qemu-img:qemu-utils qemu-io:qemu-utils nbdinfo:libnbd-bin nbdcopy:libnbd-bin
		fusermount3:fuse3 mkfs.xfs:xfsprogs nbdkit:nbdkit nbd-client:nbd-client mkfs.ext4:e2fsprogs gcc:gcc ld:libc6-dev ip:iproute2 chromium:chromium
		systemd-analyze:systemd rpm:rpm qemu-storage-daemon:qemu-system-common qemu-system-x86_64:qemu-system-x86
		virsh:libvirt-clients virt-qemu-run:libvirt-daemon-driver-qemu jq:jq age:age zstd:zstd script:bsdutils
		dockerd:docker.io sqlite3:sqlite3 busybox:busybox-static mkdocs:mkdocs secilc:secilc)
	local missing=() pair
	for pair in "${want[@]}"; do
		command -v "${pair%%:*}" >/dev/null || missing+=("${pair#*:}")
	done
	[[ -d /usr/share/mkdocs/themes/material ]] || missing+=(mkdocs-material)
	if ((${#missing[@]} == 0)) && has_guest_kernel; then
		echo "all tools are there"
		return
	fi
	mapfile -t missing < <(printf '%s\n' "${missing[@]}" | sort -u | grep .)
	echo "installing: ${missing[*]}"
	apt-get update -qq
	apt-get install -y -qq --no-install-recommends "${missing[@]}"
	has_guest_kernel || unpack_guest_kernel
}

# TestGuest runs on amd64 only.
has_guest_kernel() { [[ -e $GUEST_KERNEL/vmlinuz && -e $GUEST_KERNEL/efivarfs.ko || $(uname -m) != x86_64 ]]; }

# Installing the package would also build an initramfs and change how this machine boots.
unpack_guest_kernel() (
	work=$(mktemp -d)
	trap 'rm -rf "$work"' EXIT
	chown _apt "$work"
	cd "$work"
	apt-get download -qq "$(apt-cache depends linux-image-cloud-amd64 | awk '/Depends:/ {print $2; exit}')"
	dpkg-deb --fsys-tarfile ./*.deb | tar -x --transform 's|.*/||' --wildcards '*/vmlinuz-*' '*/virtio*.ko' '*/nbd.ko' \
		'*/xfs.ko' '*/libcrc32c.ko' '*failover.ko' '*/evdev.ko' '*/button.ko' '*/efivarfs.ko'
	install -D -m 644 -t "$GUEST_KERNEL" ./*.ko
	install -m 644 vmlinuz-* "$GUEST_KERNEL/vmlinuz"
)

install_packages() {
	if (($(dpkg-query -Wf '${db:Status-Status}\n' "$@" | grep -cx installed) < $#)); then
		apt-get update -qq
		apt-get install -y -qq --no-install-recommends "$@"
	fi
}

# What the slow steps need besides. It is installed at once, because each new package voids the passes before it.
# These packages start no libvirtd.
step_more_tools() {
	step_tools
	# The test of PostgreSQL has a server of its own, so the package is to start none.
	install -D -m 644 /dev/stdin /etc/postgresql-common/createcluster.d/tidemark.conf <<<'create_main_cluster = false'
	install_packages libvirt-daemon ovmf swtpm-tools dnsmasq-base iptables nftables procps openssh-client dropbear-bin virtinst \
		qemu-system-arm qemu-efi-aarch64 qemu-system-ppc qemu-guest-agent syslinux systemd-boot-efi mtools dosfstools \
		postgresql debootstrap mmdebstrap systemd-container kmod containernetworking-plugins openssl
}

# Prints what a check may depend on outside the clone. It leaves out Tidemark itself, which step deb installs for a minute.
describe_machine() {
	local folders
	IFS=: read -ra folders <<<"$PATH:$GUEST_KERNEL:${TIDEMARK_RELEASES-}"
	uname -rm
	id
	nproc
	go version
	go env -changed
	dpkg-query -W | grep -v '^tidemark\s'
	find -L "${folders[@]}" -maxdepth 1 -type f ! -path '/usr/bin/tidemark*' -printf '%p %s %T@\n' 2>/dev/null | sort || true
	docker info --format '{{.ServerVersion}}' 2>/dev/null || true # some tests are skipped without it
}
