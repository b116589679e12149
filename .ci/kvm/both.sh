# Guests at both hosts: web and db at east, and mail at west. The stage finds the first two at east, and comes last, because
# the other stages do not expect the third.

declare -A GUESTS_OF=([east]='web db' [west]=mail)
declare -A OTHER_HOST=([east]=west [west]=east)

# with_guests_of HOST COMMAND... runs a check for the guests that belong to that host.
with_guests_of() {
	local GUESTS
	read -ra GUESTS <<<"${GUESTS_OF[$1]}"
	"${@:2}"
}

check_both_hosts() {
	local host
	for host in east west; do with_guests_of $host check_guests $host; done
	await_ok
}

# boots_of HOST prints the boots of the guests that belong to that host, wherever they have run.
boots_of() { grep -E " (${GUESTS_OF[$1]// /|}) " "$work/records" | cut -d' ' -f2-4 | sort -u; }

new_guest_at_west() {
	local file=/var/lib/libvirt/images/mail.qcow2
	e2e/testdata/libvirt/make-disk "$work/mail.raw" .ci/kvm/guest-init
	echo 'mail 192.168.122.20' | dd of="$work/mail.raw" seek=$((FIRST_RECORD - 1)) conv=sync,notrunc status=none
	qemu-img convert -f raw -O qcow2 "$work/mail.raw" "$work/west$file"
	rm "$work/mail.raw"
	on west "virt-install --quiet --name mail --memory 256 --vcpus 1 --osinfo debian11 --import --disk $file \
		--graphics vnc --autostart --noautoconsole"
	await_records west mail
}

# status_offers HOST ARGUMENTS demands that the host's first advice is a fail-back with the plan and just these arguments.
status_offers() { eventually prints "$1" "$OPERATOR status" "failback --plan $PLAN $2\$"; }

# lose_and_return HOST TITLE ARGUMENTS cuts the host's power, follows that section of the guide at the other host, and later
# types the fail-back that was printed. That must have these arguments. The survivor's own guests run on throughout.
lose_and_return() {
	local lost=$1 survivor=${OTHER_HOST[$1]} guest boots way_back
	local oldest_loss=$((EPOCHSECONDS - 10)) # a site that says OK lags by no more
	boots=$(boots_of "$survivor")
	cut_link
	with_guests_of "$lost" await_records "$lost"
	cut_power "$lost"
	eventually prints "$survivor" "$OPERATOR status" "failover .*--plan $PLAN"
	follow "$2"
	for guest in ${GUESTS_OF[$survivor]}; do
		! grep -E "vms/$guest\b.*POSSIBLY RUNNING|^(start|check) vms/$guest" "$work/screen" || fail "the fail-over has not left $guest alone"
	done
	way_back=$(grep -o 'tidemark .*failback .*' "$work/screen")
	[[ $way_back == "tidemark --context $lost failback --plan $PLAN $3" ]] || fail "the fail-over has printed: $way_back"
	for guest in ${GUESTS_OF[$lost]}; do give_up_since "$oldest_loss" "$survivor" "$guest"; done
	with_guests_of "$lost" check_guests "$survivor"
	prints "$survivor" "tidemark failover --force --plan $PLAN" "$way_back\$" # as after an interruption
	status_offers "$survivor" "$3"

	mend_link
	power_on "$lost"
	status_offers "$lost" "$3"
	status_offers "$survivor" "$3"
	type_in "$survivor" "$way_back"
	with_guests_of "$lost" guests_are "$survivor" 'shut off'
	on "$lost" "$OPERATOR image remove --conflicts --yes vms"
	check_both_hosts
	[[ $(boots_of "$survivor") == "$boots" ]] || fail "a guest of $survivor has moved or booted again"
}

# Moves web to west and back on purpose.
move_one_guest() {
	prints west "tidemark failover --plan $PLAN --only web --dry-run" '^vms/db  *skipped'
	type_in west "tidemark failover --plan $PLAN --only web"
	await_records west 'web mail'
	await_records east db
	type_in west "tidemark --context east failback --plan $PLAN --only web"
	check_both_hosts
}

stage_both_hosts() {
	install -m 600 "$work/key" "$work/east/root/.ssh/id_ed25519"
	eventually on east 'ssh -q -o StrictHostKeyChecking=accept-new root@west.example.org true'
	on west 'tidemark context use --none' # east_lost selects another
	new_guest_at_west
	without_reboot follow 'Run guests at both hosts'
	check_both_hosts
	lose_and_return east 'If east is lost' 'vms --only vms/db,vms/web'
	lose_and_return west 'If either host is lost' vms/mail
	move_one_guest
}
