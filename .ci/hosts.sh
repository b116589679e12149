# What .ci/systemd, .ci/boot, .ci/lvm and .ci/kvm share: they start hosts with Debian and the package, and run the manual's commands there.
PATH=$PATH:/usr/sbin:/sbin

BASE_PACKAGES=systemd,systemd-sysv,dbus,udev,kmod,e2fsprogs,xfsprogs,libnbd-bin,cryptsetup
BASE=/var/cache/tidemark-systemd/$(cksum <<<$BASE_PACKAGES | cut -d' ' -f1)
KERNEL=/var/cache/tidemark-kernel

fail() { echo "$*" >&2 && exit 1; }

# Makes the folder $BASE, the root file system that each host copies.
prepare_hosts() {
	compgen -G 'dist/*.deb' >/dev/null || fail "dist/ has no package; run .ci/run package"
	if ! hash debootstrap systemd-nspawn depmod 2>/dev/null; then
		apt-get update -qq
		apt-get install -y -qq --no-install-recommends debootstrap systemd-container kmod
	fi
	[[ ! -d $BASE ]] || return 0
	rm -rf --one-file-system "$BASE.new"
	mkdir -p "$BASE.new"
	unshare --mount debootstrap --variant=minbase --include=$BASE_PACKAGES bookworm "$BASE.new" >/dev/null
	mv "$BASE.new" "$BASE"
}

# Hosts need many more modules than the guests' kernel has.
unpack_kernel() (
	[[ ! -d $KERNEL ]] || exit 0
	rm -rf "$KERNEL.new"
	install -d -o _apt "$KERNEL.new"
	cd "$KERNEL.new"
	apt-get download -qq "$(apt-cache depends linux-image-cloud-amd64 | awk '/Depends:/ {print $2; exit}')"
	dpkg-deb --extract ./*.deb .
	mv "$KERNEL.new" "$KERNEL"
)

# Prints the folders of this script's control group, in the hierarchies that systemd tracks processes with.
own_cgroups() {
	findmnt -nro TARGET -t cgroup2 | sed "s|\$|$(sed -n 's/^0:://p' /proc/$$/cgroup)|"
	findmnt -nro TARGET -t cgroup -O name=systemd | sed "s|\$|$(sed -n 's/.*:name=systemd://p' /proc/$$/cgroup)|"
}

# This machine need not run systemd, so the subshell that becomes a container makes its own control group, below $1.
enter_cgroup() {
	local cgroup
	for cgroup in $(own_cgroups); do
		cgroup+=/$1/$BASHPID
		mkdir -p "$cgroup"
		echo "$BASHPID" >"$cgroup/cgroup.procs"
	done
}

# Prints the code blocks of a language in one section of a page.
blocks() {
	awk -v language="$1" -v title="## $3" '/^##/ { here = $0 == title } /^```$/ { code = 0 } here && code; $0 == "```" language { code = 1 }' "$2" | grep .
}
