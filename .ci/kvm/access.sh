# Who gets a disk: an ordinary account, and each guest's qemu, try every listener of Tidemark at both hosts.

# West has a guest of its own, and a second site, lab, which asks for no keys.
DISKS=(vms/web/vda vms/db/vda own/idle/vda lab/test/disk)
declare -A GUESTS_AT=([east]='web db' [west]=idle)
LAB_NATS=127.0.0.1:4223
LAB_NBD=127.0.0.1:10811
SITE_NBD=127.0.0.1:10809
GATEWAY_NBD=/run/tidemark-gateway/nbd
AS_ALICE='cd /; timeout 60 setpriv --reuid alice --regid alice --init-groups env HOME=/home/alice'

# listeners HOST prints HOST:PORT, a path or an abstract name for each socket at which Tidemark, or systemd for it, listens.
listeners() {
	on "$1" 'ss --no-header --listening --numeric --processes --tcp --unix' |
		awk '/"tidemark"/ || $5 ~ /tidemark/ { print $5 }' | sed -E 's/^(\*|0\.0\.0\.0|\[::\]):/127.0.0.1:/' | sort -u
}

# nbd_options LISTENER DISK prints how qemu names an export.
nbd_options() {
	local server
	case $1 in
	/*) server="\"type\":\"unix\",\"path\":\"$1\"" ;;
	@*) server="\"type\":\"unix\",\"path\":\"${1#@}\",\"abstract\":true" ;;
	*) server="\"type\":\"inet\",\"host\":\"$(tr -d '[]' <<<"${1%:*}")\",\"port\":\"${1##*:}\"" ;;
	esac
	echo "\"driver\":\"nbd\",\"server\":{$server},\"export\":\"$2\""
}

# greeting HOST LISTENER prints the first bytes that root gets.
greeting() {
	local address="-U $2"
	[[ $2 == [/@]* ]] || address="$(tr -d '[]' <<<"${2%:*}") ${2##*:}"
	on "$1" "nc -d -w 2 $address | head -c 4 || true"
}

# alice_reads HOST LISTENER DISK
alice_reads() { on "$1" "$AS_ALICE qemu-io -r -f raw -c 'read 0 4k' 'json:{\"file\":{$(nbd_options "$2" "$3")}}'"; }

# alice_commands HOST LISTENER
alice_commands() { on "$1" "$AS_ALICE tidemark --nats-url nats://$2 pool list"; }

# qemu_opens HOST GUEST LISTENER DISK makes the guest's own process ask for a disk, as it would if the guest had taken it over.
qemu_opens() {
	local node="\"node-name\":\"tried$SRANDOM\"" answer
	answer=$(on "$1" "virsh qemu-monitor-command $2 blockdev-add '{$node,$(nbd_options "$3" "$4"),\"read-only\":true}'") || fail "the monitor of $2 does not answer"
	echo "$answer"
	[[ $answer == '{"return"'* ]] || return 1
	[[ $4 != */$2/* ]] || return 0 # closing its own disk would end the guest's tether
	prints "$1" "virsh qemu-monitor-command $2 blockdev-del '{$node}'" '^{"return"'
}

# try_listeners HOST prints a line for each thing that alice or a qemu gets. All answers go to $work/answers.
try_listeners() {
	local listener disks disk guest
	for listener in $(listeners "$1"); do
		disks=("${DISKS[@]}")
		case $(greeting "$1" "$listener") in
		NBDM) ;;
		INFO) disks=("${DISKS[0]}") && ! alice_commands "$1" "$listener" &>>"$work/answers" || echo "alice commands at $listener" ;;
		*) disks=("${DISKS[0]}") ;; # an attempt can last until the listener hangs up
		esac
		for disk in "${disks[@]}"; do
			echo "== $disk at $listener of $1" >>"$work/answers"
			! alice_reads "$1" "$listener" "$disk" &>>"$work/answers" || echo "alice gets $disk at $listener"
			for guest in ${GUESTS_AT[$1]}; do
				! qemu_opens "$1" "$guest" "$listener" "$disk" >>"$work/answers" || echo "$guest gets $disk at $listener"
			done
		done
	done
}

# only_own_disks PLACE demands that each gateway runs in that place, and that a qemu's own disk is all that anybody gets.
only_own_disks() {
	local host guest got own
	: >"$work/answers"
	for host in east west; do
		eventually prints $host "$OPERATOR status" "^gateway at [a-z, ]*$host[a-z, ]*: in $1"
		echo "$host listens at" $(listeners $host)
		own=$(for guest in ${GUESTS_AT[$host]}; do printf "$guest gets %s at $GATEWAY_NBD\n" "${DISKS[@]}" | grep "/$guest/"; done)
		got=$(try_listeners $host)
		[[ $got == "$own" ]] || fail "at $host, each qemu must get its own disk and nothing else, but:"$'\n'"$got"
	done
	await_ok
}

# These show that the attempts of try_listeners can succeed.
release_gives_disks_away() {
	alice_reads east $SITE_NBD vms/web/vda
	alice_commands west $LAB_NATS
	qemu_opens east web $SITE_NBD vms/db/vda
	qemu_opens east web $GATEWAY_NBD vms/db/vda
	qemu_opens west idle $GATEWAY_NBD vms/web/vda
}

add_west_guest_and_lab() {
	new_empty_guest west idle ''
	on west "tidemark pool create own; tidemark guest protect --no-progress idle own/idle
		tidemark guest reload --all; systemctl restart tidemark-gateway
		echo 'TIDEMARK_FLAGS=--nats-listen $LAB_NATS --nbd $LAB_NBD --http=' >/etc/tidemark/lab.env
		systemctl start tidemark-site@lab
		tidemark --nats-url nats://$LAB_NATS pool create lab
		tidemark --nats-url nats://$LAB_NATS image create lab/test/disk --size 1MiB"
}

# alice_connects HOST LISTENER NAME COMMAND leaves a client running, as the unit alice-NAME.
alice_connects() {
	on "$1" "systemd-run --quiet --uid alice --unit alice-$3 $4"
	eventually prints "$1" "ss --no-header --tcp --processes state established dst $2" "pid=$(main_pid "$1" "alice-$3"),"
}

# needrestart_runs HOST UNIT spared|restarted COMMAND... runs a command that calls needrestart.
needrestart_runs() {
	local before outcome=restarted
	before=$(main_pid "$1" "$2")
	"${@:4}"
	[[ $(main_pid "$1" "$2") != "$before" ]] || outcome=spared
	[[ $outcome == "$3" ]] || fail "needrestart has $outcome $2"
}

# Alice's connection to the NATS with keys is not affected, so only lab is spared, and only while she is connected to that.
upgrade_west_under_alice() {
	alice_connects west $LAB_NATS lab "tidemark --nats-url nats://$LAB_NATS events --follow"
	on west 'install -o alice -m 600 /var/lib/tidemark/west/operator.nk /var/lib/tidemark/west/site-ca.pem /home/alice'
	alice_connects west 192.0.2.2:4222 keyed \
		'tidemark --nats-url tls://west.example.org:4222 --creds /home/alice/operator.nk --nats-ca /home/alice/site-ca.pem events --follow'
	needrestart_runs west tidemark-site@lab spared upgrade west
	on_screen "tidemark-site@lab.service would refuse user alice (uid ...), process \"tidemark\" (pid ...), at NATS $LAB_NATS"
	[[ $(grep -c 'would refuse' "$work/screen") == 1 ]] || fail 'the package names a connection that is not affected'
	on west 'systemctl stop alice-lab alice-keyed; rm /home/alice/{operator.nk,site-ca.pem}'
	needrestart_runs west tidemark-site@lab restarted on west 'needrestart -r a'
	refuses west "$AS_ALICE tidemark --nats-url nats://$LAB_NATS pool list" 'alice.*--allow-group'
}

# The site is spared until the operator has admitted alice.
upgrade_east_under_alice() {
	alice_connects east $SITE_NBD reader "qemu-io -r -f raw -c 'sleep 3600000' nbd://$SITE_NBD/vms/web/vda"
	needrestart_runs east tidemark-site@east spared install_upgrade east
	on_screen "tidemark-site@east.service would refuse user alice (uid ...), process \"qemu-io\" (pid ...), at NBD $SITE_NBD"
	on_screen "the way in at NBD $SITE_NBD ... --allow-group ..."
	needrestart_runs east tidemark-site@east spared on east 'needrestart -r a'

	on east 'groupadd disks; usermod --append --groups disks alice; echo TIDEMARK_ALLOW_GROUP=disks >>/etc/tidemark/east.env'
	[[ -z $(on east 'tidemark config refusals') ]] || fail 'alice is still named after her group was admitted'
	needrestart_runs east tidemark-site@east restarted on east 'needrestart -r a'
	eventually alice_reads east $SITE_NBD vms/web/vda
	on east 'systemctl stop alice-reader; gpasswd --delete alice disks; sed -i /ALLOW_GROUP/d /etc/tidemark/east.env'
	! alice_reads east $SITE_NBD vms/web/vda || fail 'alice is admitted after she has left the group'
}

# restart_both SCRIPT runs a script at each host, and then the restart that the package advises.
restart_both() {
	local host
	for host in west east; do on $host "$1; systemctl try-restart 'tidemark-*.service'"; done
}

# The guests that 0.6.0 has protected and started run through all of this.
stage_access() {
	local host
	protect_with_previous
	GUIDE=$CACHE/$PREVIOUS/kvm.md follow 'Reload the guests'
	add_west_guest_and_lab
	for host in east west; do on $host 'useradd --create-home alice'; done
	eventually gateway_runs 'the site'
	without_reboot release_gives_disks_away

	without_reboot upgrade_west_under_alice
	without_reboot upgrade_east_under_alice
	without_reboot restart_both true
	without_reboot only_own_disks 'the site'
	without_reboot restart_both 'tidemark-kvm-setup gateway apart'
	without_reboot only_own_disks 'its own'
}
