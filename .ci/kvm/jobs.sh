# The jobs of every month. The guests run at east.

# in_guest GUEST COMMAND prints the output of a shell command in a guest at east.
in_guest() {
	local request pid
	request=$(jq -nc --arg command "$2" '{execute: "guest-exec", arguments: {path: "/bin/sh", arg: ["-c", $command], "capture-output": true}}')
	pid=$(on east "virsh qemu-agent-command $1 '$request'" | jq .return.pid)
	sleep 1
	on east "virsh qemu-agent-command $1 '{\"execute\": \"guest-exec-status\", \"arguments\": {\"pid\": $pid}}'" | jq -r '.return."out-data" // ""' | base64 -d
}

# sees_size GUEST DISK GIB
sees_size() { (($(in_guest "$1" "cat /sys/block/$2/size") == $3 << 21)); }

change_disks() {
	follow 'Add or grow a disk'
	eventually sees_size web vdb 200
	refuses east 'tidemark guest disk resize web vdb --size 1GiB' 'never shrinks'
	prints east 'tidemark guest disk resize web vdb --size 200GiB' now
	[[ -z $(on east 'tidemark guest list --exposed') ]] || fail 'a guest is exposed'
}

stage_disks() {
	on east 'tidemark snap create vms/web@one-disk'
	without_reboot change_disks
	await_ok
}

# roll_back TARGET SINCE takes web back, which gives up its records from that time on.
roll_back() {
	on east "tidemark guest rollback web --to '$1' -o json" >"$work/rolled"
	give_up_since "$2" east web
	check_guests east
}

# Needs the snapshot of stage_disks.
stage_guest_rollback() {
	local since=$((EPOCHSECONDS - 2)) at
	refuses east 'tidemark guest rollback web --to no-such' 'snap list'
	without_reboot refuses east 'tidemark snap rollback vms/web@one-disk' 'no image was rolled back'

	on east 'tidemark snap create vms/web@two-disks'
	await_records east
	refuses east 'tidemark guest rollback web --to vms/db@two-disks' 'cannot go back'
	hold east release # the command is killed when the guest has shut down, and its repetition starts the guest
	on east 'tidemark guest rollback web --to two-disks & until [ -e /run/held ]; do sleep 0.1; done; kill -KILL $!'
	let_go
	roll_back two-disks "$since"
	since=$((EPOCHSECONDS - 2)) at=$(date -u +%FT%TZ)
	await_records east
	roll_back "$at" "$since"

	roll_back one-disk 0
	on east '! virsh domblklist web | grep vdb'
	roll_back two-disks 0
	prints east 'virsh domblklist web' vdb
	await_ok
}

stage_guest_table() {
	new_empty_guest east stray ''
	eventually prints west 'tidemark guest list' '^stray  *-  *east  *-  *no '
	prints west "$OPERATOR status" 'not protected: stray'
	prints west 'tidemark guest list' '^web  *vms/web  *east  *running  *yes .* passed '
	on east 'tidemark guest exclude stray'
	eventually on west "! $OPERATOR status --all | grep stray"
	on east 'virsh destroy stray; virsh undefine stray'
}

stage_backups() {
	local host
	for host in east west; do
		prints $host "$OPERATOR schedule list vms/web" guest-week
		on $host 'mkdir -p /srv/backups'
	done
	on west "printf '%s\n' 'url = \"file:///srv/backups\"' 'password = \"a long password of the test\"' >offsite.toml"
	without_reboot follow 'Back up every night'
	prints west 'tidemark-kvm-setup backup offsite.toml root@east.example.org' 'east keeps its schedule'
	on west 'sed s/long/other/ offsite.toml >/tmp/offsite.toml'
	refuses west 'tidemark-kvm-setup backup /tmp/offsite.toml' 'and stays'
	on east 'tidemark schedule run vms/... nightly'
	eventually prints east 'tidemark guest list' '^web .* ago *$'
	await_ok
}

# A new guest and a clone pass the next drill, and are then deleted at both hosts.
stage_new_guests() {
	local guest
	cp "$work"/east/var/lib/libvirt/images/{web,mail}.qcow2
	on east 'virt-install --quiet --name mail --memory 256 --osinfo debian11 --import --disk /var/lib/libvirt/images/mail.qcow2 \
		--graphics vnc --network none --noautoconsole --noreboot'
	sed 's/vms\/template/vms\/mail/g; /^virt-install/d' "$GUIDE" >"$work/guide.md"
	GUIDE=$work/guide.md follow 'Add a guest'
	eventually prints west "tidemark plan check $PLAN" 'vms/web2'
	eventually prints west "tidemark drill --plan $PLAN" '4 of 4 guests passed'

	on west "$(live_move west '--only web2')"
	refuses west 'tidemark guest retire vms/wbe --delete' 'no guest'
	on east 'tidemark snap create vms/mail/vda@kept; tidemark snap protect vms/mail/vda@kept'
	refuses east 'tidemark guest retire vms/mail --delete' 'is protected, so nothing was changed'
	on east 'tidemark snap unprotect vms/mail/vda@kept'
	sed 's/vms\/old/vms\/web2/' "$GUIDE" >"$work/guide.md"
	GUIDE=$work/guide.md follow 'Delete a guest'
	prints east 'tidemark guest retire vms/mail --delete' 'at its host, run .*guest retire vms/mail --delete'
	eventually on west 'tidemark guest retire vms/mail --delete'
	for host in east west; do
		for guest in mail web2; do eventually on $host "! { virsh list --all --name; $OPERATOR dir list; } | grep $guest"; done
	done
	await_ok
}

# West has room for guests' writes, but not for background work.
stage_week_yields() {
	on east 'tidemark schedule run vms/web guest-week'
	eventually prints west 'tidemark snap list vms/web' guest-week
	local spare
	spare=$(on west "$OPERATOR df -o json" | jq '.nodes[0].reserve_bytes * 1.35 | floor')
	on west "fallocate --length \$((\$(df --block-size 1 --output=avail / | tail -n 1) - $spare)) /ballast"
	eventually prints east "$OPERATOR status" 'site west is short of space'
	eventually on west '! tidemark snap list vms/web | grep guest-week'
	on west 'rm /ballast'
	check_guests east
	await_ok
}

# move_address HOST FROM TO
move_address() {
	on "$1" "device=\$(ip -o address show to $2 | cut -d' ' -f2); ip address del $2/24 dev \$device; ip address add $3/24 dev \$device"
	sed -i "s/^$2 /$3 /" "$work"/{east,west}/etc/hosts
}

stage_new_address() {
	without_reboot move_address east 192.0.2.1 192.0.2.11
	eventually prints east 'ss -Hltn' '192.0.2.11:4222'
	await_ok
	without_reboot move_address east 192.0.2.11 192.0.2.1
	await_ok
}
