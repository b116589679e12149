# The stages that begin with the previous release.

PREVIOUS=2ee16a148b78adab5889315426e0e72d8c5206f3

# build_release COMMIT leaves its package and guide in $CACHE/COMMIT. Without tags, its version sorts before every later commit's.
build_release() {
	[[ ! -d $CACHE/$1 ]] || return 0
	rm -rf "$CACHE/clone"
	git clone --quiet --shared --no-tags --no-checkout . "$CACHE/clone"
	git -C "$CACHE/clone" checkout --quiet "$1"
	"$CACHE/clone/deploy/release/build" deb
	cp "$CACHE/clone/docs/guides/kvm.md" "$CACHE/clone/dist"
	mv "$CACHE/clone/dist" "$CACHE/$1"
	rm -rf "$CACHE/clone"
}

# Follows the previous release's guide on new hosts. The guests are then exposed.
protect_with_previous() {
	build_release $PREVIOUS
	new_hosts "$CACHE/$PREVIOUS"/*.deb
	GUIDE=$CACHE/$PREVIOUS/kvm.md protect_guests
}

main_pid() { on "$1" "systemctl show --value --property MainPID $2"; }

# install_upgrade HOST leaves what apt has printed in $work/screen.
install_upgrade() {
	cp "$package" "$work/$1/srv/new.deb"
	on "$1" 'DEBIAN_FRONTEND=noninteractive NEEDRESTART_MODE=a apt-get install -qy -o Dpkg::Use-Pty=0 /srv/new.deb' | tee "$work/screen"
}

upgrade() {
	local gateway site
	gateway=$(main_pid "$1" tidemark-gateway) site=$(main_pid "$1" "tidemark-site@$1")
	install_upgrade "$1"
	[[ $(main_pid "$1" "tidemark-site@$1") != "$site" ]] || fail "needrestart has not restarted the site at $1"
	[[ $(main_pid "$1" tidemark-gateway) == "$gateway" ]] || fail "the upgrade has restarted the gateway at $1"
}

# Follows access, which has upgraded the hosts. Their gateways run in their own processes.
stage_upgrade() {
	stage_reboot_without_dns
	stage_killed_gateway
}

# shut_down_cleanly HOST demands that libvirt-guests has seen each guest end by itself.
shut_down_cleanly() {
	local guest
	within=120 shut_down "$1"
	journalctl --root "$work/$1" --unit libvirt-guests --since "@$2" --output cat | tee "$work/screen"
	for guest in "${GUESTS[@]}"; do on_screen "Shutdown of guest $guest complete."; done
}

# The upgrade restarts the site, with the gateway in its process. So the guests pause while the host shuts down.
stage_upgrade_and_reboot() {
	local began
	protect_with_previous
	shut_down east
	power_on east
	check_guests east
	gateway_runs 'the site'
	upgrade west
	began=$EPOCHSECONDS
	upgrade east
	shut_down_cleanly east "$began"
	power_on east
	check_guests east
	await_ok
}

errors_of() { awk -v guest="$1" '$3 == guest { errors = $6 } END { print errors }' "$work/records"; }
has_more_errors() { (($(errors_of "$1") > $2)); }

# give_errors GUEST SCRIPT runs a script at east, and waits until the guest has got errors and writes again.
give_errors() {
	local before
	before=$(errors_of "$1")
	on east "$2"
	eventually has_more_errors "$1" "$before"
	await_records east "$1"
}

# The watcher reads qemu's counts in its first round, and a site's next report shows that round.
reports_no_errors_of() {
	on east 'systemctl restart tidemark-guest-watch'
	await_records east
	await_ok
	on east "test ! -e /run/libvirt/tidemark/\$(virsh domuuid $1 | xargs).errors"
}

# Both guests are exposed at the upgrade, and only db is reloaded. Leaves web with holes in its records.
stage_advised_restart() {
	local host clear='rm /run/libvirt/tidemark/*.errors'
	protect_with_previous
	without_reboot upgrade west
	without_reboot on west "systemctl try-restart 'tidemark-*.service'"
	without_reboot upgrade east
	[[ $(sed -n '/are exposed/,/try-restart/p' "$work/screen" | grep -cxE '  (web|db)') == 2 ]] || fail 'the advice does not name the guests first'
	without_reboot on east 'tidemark guest reload db'
	for host in east west; do
		eventually prints $host "$OPERATOR status" '^NOTE .* exposed guests: web$'
		prints $host "$OPERATOR guest list" '^exposed .*: web$'
	done
	stage_messages

	give_errors web "systemctl try-restart 'tidemark-*.service'"
	await_condition east guest_io_errors
	await_condition west guest_io_errors
	eventually prints east 'cat /var/log/inbox' 'web at host east has got I/O errors'
	eventually prints east "$OPERATOR status" '^gateway at east: in its own process, because .* "web"'
	on east "$clear"
	reports_no_errors_of web

	# The gateway's unit would start a watcher that is only stopped.
	give_errors web 'systemctl mask --runtime --now tidemark-guest-watch; systemctl restart tidemark-gateway'
	on east 'systemctl unmask --runtime tidemark-guest-watch; systemctl start tidemark-guest-watch'
	await_records east
	await_condition east guest_io_errors
	on east 'tidemark guest release web --to /var/lib/libvirt/images; tidemark guest protect web vms/web'
	reports_no_errors_of web

	on east 'tidemark guest reload --all; systemctl restart tidemark-gateway'
	eventually prints east "$OPERATOR status" "^gateway at east: in the site's process"
	EXPOSED=web check_guests east
	await_ok
}
