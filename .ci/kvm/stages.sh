# The stages, in their order. The first three make new hosts with the previous release, and guide with this one. Unless its comment
# says otherwise, each of the others finds the guests running at east and leaves them so, and can be repeated.
STAGES=(upgrade_and_reboot advised_restart access upgrade guide messages patch live_refusals by_hand live_killed live_cut
	guest_table disks guest_rollback backups new_guests week_yields new_address reboot_without_dns killed_gateway killed_site
	removal redefined full_disk outage rollback east_lost east_returns way_back planned_move paused_fail_over way_back
	replace_east replace_west logins both_hosts)

PLAN=/etc/tidemark/plans/vms.toml
GATEWAY='tidemark-gateway.socket tidemark-gateway.service'
PAUSED='paused (I/O error)'

protect_guests() {
	follow 'Set up the hosts'
	follow 'Protect the guests'
	follow 'Write a plan'
}

stage_guide() {
	new_hosts "$package"
	without_reboot protect_guests
	without_reboot follow 'Run a drill'
	on west 'systemctl start tidemark-drill@vms; ls /var/lib/tidemark-drill/*.html' # as its timer does at night
	without_reboot follow 'Reload the guests'
	await_ok
}

# Each host gets an HTTP server on loopback, which writes all requests of this and later stages to /var/log/inbox.
stage_messages() {
	local host
	for host in east west; do
		cp .ci/kvm/inbox{.socket,@.service} "$work/$host/etc/systemd/system"
		on $host 'systemctl enable --now inbox.socket'
	done
	refuses west 'tidemark-kvm-setup notify http://127.0.0.1:8025/TOPIC http://127.0.0.1:8025/WEST' 'must begin with'
	sed -E 's/https:/http:/g; s/(ntfy|checks)\.example\.org/127.0.0.1:8025/g' "$GUIDE" >"$work/guide.md"
	GUIDE=$work/guide.md without_reboot follow 'Get told when something fails'
	for host in east west; do
		eventually prints $host 'cat /var/log/inbox' "^Title: Tidemark $host: test"
		eventually prints $host 'cat /var/log/inbox' "^GET /${host^^} "
	done
	await_ok
}

stage_killed_gateway() {
	without_reboot on east 'systemctl kill --signal KILL tidemark-gateway'
	without_reboot on east 'systemctl restart tidemark-gateway'
	await_ok
}

gateway_runs() { prints east 'systemctl show --value --property StatusText tidemark-gateway' "^in $1"; }

stage_killed_site() {
	gateway_runs "the site"
	without_reboot on east 'systemctl kill --signal KILL tidemark-site@east'
	eventually gateway_runs "the site"
	without_reboot on east 'systemctl restart tidemark-site@east'
	eventually gateway_runs "the site"
	await_ok
}

stage_removal() {
	without_reboot refuses east 'apt-get remove -qy tidemark' TIDEMARK_FORCE_REMOVE
	on east 'for unit in tidemark-{site@east,gateway,guest-watch,guest-sync.timer}; do
		systemctl --quiet is-active $unit; systemctl --quiet is-enabled $unit
	done'
}

# A configuration tool defines web as it was before it was protected.
stage_redefined() {
	on east 'virsh dumpxml --inactive web >web.xml; virsh shutdown web'
	eventually guests_are east 'shut off' web
	on east 'virsh define web-unprotected.xml'
	refuses east 'virsh start web' 'rm .*/var/lib/libvirt/tidemark'
	await_condition east guest_unprotected
	await_condition west guest_unprotected
	on east 'virsh define web.xml; virsh start web'
	check_guests east
	await_ok
}

clock_is_right() { on east "((\$(date +%s) - \$(virsh domtime $1 | tr -cd 0-9) < 5))"; }

# pause_between CAUSE REMEDY runs two scripts at east. The guests must pause after the first, and resume after the second.
pause_between() {
	local guest
	for guest in "${GUESTS[@]}"; do eventually on east "virsh domtime $guest --time \$((\$(date +%s) - 3600))"; done # as in a long pause
	on east "$1"
	eventually guests_are east "$PAUSED"
	on east "$2"
	within=10 eventually guests_are east running
	for guest in "${GUESTS[@]}"; do within=30 eventually clock_is_right "$guest"; done
}

stage_full_disk() {
	without_reboot pause_between 'fallocate --length $(df --block-size 1 --output=avail / | tail -n 1) /ballast' 'rm /ballast'
	await_ok
}

# The default would take five minutes.
shorten_patience() {
	without_reboot on east "sed -i 's/^TIDEMARK_GATEWAY_FLAGS=.*/TIDEMARK_GATEWAY_FLAGS=--patience=15s/' /etc/tidemark/tidemark.env
		systemctl restart tidemark-gateway"
}

stage_outage() {
	shorten_patience
	without_reboot pause_between 'systemctl stop tidemark-site@east' 'systemctl start tidemark-site@east'
	await_ok
}

# Both guests pause, and only web is rolled back, so db shows when web would have been resumed.
stage_rollback() {
	local before=$EPOCHREALTIME snapshot=vms/web/vda@at-$EPOCHSECONDS
	on east "tidemark snap create $snapshot"
	await_records east
	on east "systemctl stop $GATEWAY"
	eventually guests_are east "$PAUSED"
	await_condition east guest_paused
	eventually on east "tidemark client evict vms/web; tidemark snap rollback --yes $snapshot" # once the gateway counts as away
	on east "systemctl start $GATEWAY"
	await_condition east guest_not_resumed
	await_records east db
	guests_are east "$PAUSED" web
	give_up_since "$before" east web
	take_advice east guest_not_resumed
	check_guests east
	await_ok
}

stage_reboot_without_dns() {
	shut_down east
	stop_dns east
	power_on east
	check_guests east
	without_reboot start_dns east
	await_ok
}

# Types the emergency command, and gives up the records that it reports as lost.
fail_over_by_force() {
	local began=$EPOCHSECONDS guest period
	follow 'If east is lost'
	! grep -qF '[y/N]' "$work/screen" || fail 'the fail-over has asked, although east is silent'
	for guest in "${GUESTS[@]}"; do
		period=$(sed -En "s|^vms/$guest +forced .*any writes of the last ([0-9.ms]+).*|\1|p" "$work/screen")
		[[ -n $period ]] || fail "the fail-over does not say what $guest has lost"
		give_up_since "$(awk -F m -v now="$began" '{ printf "%f", now - (NF > 1 ? 60 * $1 + $2 : $1) }' <<<"$period")" west "$guest"
	done
	check_guests west
}

# Leaves east off, the link cut, and the guests at west.
stage_east_lost() {
	local description=edited-$EPOCHSECONDS
	on east "virsh desc web --config $description; systemctl start tidemark-guest-sync"
	await_records east
	await_ok
	cut_link
	await_records east # which west will lack
	cut_power east
	eventually prints west 'tidemark status' "failover .*--plan $PLAN"
	on west 'tidemark context use drill' # the command must work whichever context is selected
	fail_over_by_force
	prints west 'virsh desc web' "$description"
}

awaits_west() {
	await_condition east guest_awaits_peers
	guests_are east 'shut off'
	check_guests west
}

# Follows east_lost. Power returns an hour later, fails again, and returns, all before the link.
stage_east_returns() {
	local began=$EPOCHREALTIME guest
	printf '{"at":"%s"}' "$(date -u -d '1 hour ago' +%FT%TZ)" >"$work/east/var/lib/tidemark/east/presence"
	power_on east
	awaits_west
	cut_power east
	power_on east
	awaits_west
	mend_link
	eventually on east '! ls /run/libvirt/tidemark/*.start' # the remembered starts are cancelled
	guests_are east 'shut off'
	for guest in "${GUESTS[@]}"; do
		[[ -z $(records_since "$began" east "$guest") ]] || fail "$guest has run at east"
	done
	check_guests west
}

# Follows east_returns or paused_fail_over. What only east had must be in a conflict image.
stage_way_back() {
	local guest image last
	follow 'Move the guests back'
	check_guests east
	guests_are west 'shut off'
	for guest in "${GUESTS[@]}"; do
		last=$(grep " $guest " "$work/given-up" | tail -n 1 | cut -d' ' -f4,5)
		for image in $(on east "tidemark image list --conflicts vms/$guest" | awk '$2 == "vda" { print $1 }'); do
			image_records east "vms/$guest/${image##*/}"
		done >"$work/on-disk"
		grep -qx "$last" "$work/on-disk" || fail "no conflict image of $guest has its record $last"
	done
	on east 'tidemark image remove --conflicts --yes vms'
	await_ok
}

stage_planned_move() {
	follow 'Move the guests on purpose'
	check_guests west
	guests_are east 'shut off'
	follow 'Move the guests back'
	check_guests east
	guests_are west 'shut off'
	await_ok
}

# East is cut off with paused guests. West has their definitions from an earlier move, boots, and takes over at once.
# Leaves the guests at west.
stage_paused_fail_over() {
	shorten_patience
	prints west 'virsh list --all --autostart --name' web
	cut_link
	await_records east
	on east 'systemctl stop tidemark-site@east'
	shut_down west
	eventually guests_are east "$PAUSED"
	power_on west
	on west 'systemctl start tidemark-site@west tidemark-gateway; timeout 30 virsh list' # the hook does not hold libvirt up
	fail_over_by_force
	mend_link
	on east 'systemctl start tidemark-site@east'
	await_condition east 'guest_\(not_resumed\|runs_twice\)'
	check_guests west
	guests_are east "$PAUSED"
	refuses west "tidemark --context east failback --dry-run --plan $PLAN" 'vms/web.*\(both\|twice\|two\)'
	on east 'virsh destroy web; virsh destroy db'
}
