# A host is lost for good, and a fresh one takes its name. Each stage finds the guests running at east and leaves them so,
# but a new host has nothing that other stages have added, such as a receiver of messages.

PAIR='tidemark-kvm-setup pair vms root@east.example.org'
REPLACE='tidemark-kvm-setup pair --replace vms root@east.example.org'

reinstall() {
	remove_host "$1"
	new_host "$1" "$package"
	on "$1" 'rm /etc/ssh/ssh_host_*; ssh-keygen -A; systemctl restart ssh' # all hosts are copies of one root
}

start_site() { type_in "$1" "apt-get install -qy ./tidemark_*.deb; tidemark-kvm-setup site $1 $1.example.org"; }

# public_keys HOST prints the keys that were invited at that host's site.
public_keys() { on "$1" "$OPERATOR access list -o json" | jq -r '.[] | select(.built_in | not).key' | sort; }

# has_replaced_a_key HOST KEYS-BEFORE demands that the site admits the new host's gateway in place of the lost one's.
has_replaced_a_key() {
	local now
	now=$(public_keys "$1")
	[[ $(comm -23 <(echo "$2") <(echo "$now") | wc -l) == 1 && $(comm -13 <(echo "$2") <(echo "$now") | wc -l) == 1 ]] ||
		fail "the keys of $1 were"$'\n'"$2"$'\n'"and are"$'\n'"$now"
}

# gateway_reads_from HOST OTHER demands that a host's gateway opens an image that only the other site has.
gateway_reads_from() {
	on "$2" "$OPERATOR pool create only-$2; $OPERATOR image create only-$2/probe/disk --size 1MiB"
	eventually on "$1" "timeout 40 qemu-img info 'nbd+unix:///only-$2/probe/disk?socket=/run/tidemark-gateway/nbd'"
	eventually on "$2" "$OPERATOR image remove --yes only-$2/probe/disk"
	on "$2" "$OPERATOR dir remove --yes only-$2/probe"
	eventually on "$2" "$OPERATOR pool remove only-$2"
}

# The survivor runs the command.
stage_replace_east() {
	local keys gateway boots
	await_ok
	keys=$(public_keys west)
	cut_link
	await_records east # which west will lack
	reinstall east
	mend_link
	start_site east
	eventually refuses west "$REPLACE" 'HOST IDENTIFICATION HAS CHANGED'
	on west 'ssh-keygen -R east.example.org'
	first_login
	refuses west "$PAIR" "$REPLACE"
	refuses west "$REPLACE" "failover --force --plan $PLAN"
	fail_over_by_force
	gateway=$(main_pid west tidemark-gateway)
	boots=$(count_boots)
	follow 'Replace a lost host'
	type_in west "$REPLACE"
	check_guests west
	(($(count_boots) == boots)) || fail 'a guest has booted again'
	[[ $(main_pid west tidemark-gateway) == "$gateway" ]] || fail 'the gateway at west was restarted'
	has_replaced_a_key west "$keys"
	follow 'Move the guests back'
	check_guests east
	guests_are west 'shut off'
	gateway_reads_from west east
	await_ok
}

replace_west() {
	local keys
	keys=$(public_keys east)
	reinstall west
	first_login
	start_site west
	refuses west "$PAIR" "$REPLACE"
	type_in west "$REPLACE"
	has_replaced_a_key east "$keys"
	gateway_reads_from east west
	follow 'Write a plan'
	follow 'Run a drill'
}

# The new host runs the command.
stage_replace_west() {
	without_reboot replace_west
	await_ok
}

# The set-up, a context and its libvirt all take a login with an IPv6 address and a port.
stage_logins() {
	local host login='root@[2001:db8::1]:2222'
	for host in east west; do on $host "ip address replace 2001:db8::${NUMBER[$host]}/64 dev eth0 nodad"; done
	on east 'systemd-run --collect --unit other-sshd /usr/sbin/sshd -D -p 2222'
	eventually on west 'ssh -q -o StrictHostKeyChecking=accept-new -p 2222 root@2001:db8::1 true'
	on west 'tidemark context remove east'
	prints west "tidemark-kvm-setup pair vms '$login'" 'west reaches east with the context east'
	prints west "tidemark failover --dry-run --plan $PLAN" 'vms/web'
	prints west "tidemark --context east plan check $PLAN || true" 'qemu+ssh://root@\[2001:db8::1\]:2222/system'
	on west "tidemark guest list --connect 'qemu+ssh://$login/system'"
	eventually on west 'ssh -q -o StrictHostKeyChecking=accept-new root@2001:db8::1 true'
	on west "tidemark context add east --replace --ssh 'root@[2001:db8::1]'
		tidemark context add east --replace --ssh root@east.example.org"
	on east 'systemctl stop other-sshd'
}
