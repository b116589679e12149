# Hosts that are upgraded one at a time: Debian 12 has libvirt 9.0, and Debian 13 has 11.3. web has a BIOS, and db has UEFI
# and a TPM. The stages made_at_* make new hosts, and the others need the hosts of the last of those.
VERSION_STAGES=(made_at_old live_there_and_back there_and_back lacking_at_new made_at_new reload_at_new older_machine there_and_back
	reconnect lacking_at_old)

# mixed_hosts EAST'S-RELEASE WEST'S-RELEASE
mixed_hosts() {
	local -A OPTIONS=([db]=$UEFI_AND_TPM)
	new_hosts "$package" "$@"
	follow 'Set up the hosts'
	follow 'Protect the guests'
	on west "echo 'scope = \"vms\"' >$PLAN"
}

stage_made_at_old() { mixed_hosts bookworm trixie; }
stage_made_at_new() { mixed_hosts trixie bookworm; }

stage_there_and_back() {
	eventually on west "tidemark plan check $PLAN"
	follow 'Run a drill'
	! grep 'no screenshot' "$work/screen" || fail 'the report lacks a picture'
	stage_planned_move
	awk '$3 == "db" && !seen[$4]++ { print; if (NF != 8 || $7 != boots || $8 != boots) exit 1; boots++ } END { if (boots < 3) exit 1 }' \
		boots=0 "$work/records" || fail 'db has not found the UEFI variables and the TPM state of its last boot'
}

migrate_there_and_back() {
	eventually on west "tidemark plan check $PLAN"
	on west "$(live_move west)"
	settled_at west
	on west "$(live_move east)"
	settled_at east
}

stage_live_there_and_back() { without_reboot migrate_there_and_back; }

# The guests were protected while they ran. Their disks reconnect, but only the reload makes a long outage pause them.
stage_reload_at_new() {
	eventually prints east 'tidemark guest list' '^exposed .*: db, web$'
	without_reboot follow 'Reload the guests'
	shorten_patience
	# The gateway is in the site's process, so qemu first tries to reconnect, for 300 s.
	within=400 without_reboot pause_between 'systemctl stop tidemark-site@east' 'systemctl start tidemark-site@east'
}

# A guest of the newer host has a machine type that the older one lacks, until the plan replaces it.
stage_older_machine() {
	drill_fails $PLAN 'pc-q35-10.0'
	on west "cat >>$PLAN" <<<'sites.west.machines = { "pc-q35-10.0" = "pc-q35-7.2" }'
	eventually prints west "tidemark plan check $PLAN" 'left out.*itco'
}

# The newer libvirt lets qemu wait for the gateway.
stage_reconnect() {
	prints east 'virsh dumpxml web' '<reconnect'
	without_reboot on east 'systemctl kill --signal KILL tidemark-gateway'
}

# drill_fails PLAN PATTERN. The check has another problem until west has copied the disks.
drill_fails() {
	eventually refuses west "tidemark plan check $1" "$2"
	refuses west "tidemark drill --plan $1" "$2"
}

# cannot_move NAME OPTIONS PATTERN protects a guest that runs at east, and demands that its drill fails for that reason.
cannot_move() {
	new_empty_guest east "$1" "--machine pc-q35-7.2 $2"
	on east "virsh destroy $1; tidemark guest protect --no-progress $1 vms/$1"
	on west "cat >$1.toml" <<-END
		scope = "vms/$1"
		drill.guests."vms/$1".agent = false
	END
	drill_fails "$1.toml" "$3"
}

stage_lacking_at_new() {
	local ovmf=/usr/share/OVMF/OVMF
	cannot_move small "--boot loader=${ovmf}_CODE.fd,loader.readonly=yes,loader.type=pflash,nvram.template=${ovmf}_VARS.fd" \
		'no UEFI firmware for .* 131072 bytes'
	on east "virsh net-update default add portgroup '<portgroup name=\"dmz\"/>' --live"
	cannot_move grouped '--network network=default,portgroup=dmz' 'port group "dmz"'
}

stage_lacking_at_old() {
	local ovmf=/usr/share/OVMF/OVMF variables=/var/lib/libvirt/qemu/nvram/packed_VARS.qcow2
	on east "qemu-img convert -O qcow2 ${ovmf}_VARS_4M.fd $variables"
	cannot_move packed "--boot loader=${ovmf}_CODE_4M.fd,loader.readonly=yes,loader.type=pflash,nvram=$variables \
		--xml ./os/nvram/@format=qcow2" 'needs libvirt 10.10'
	# East builds a clone's definition from the record, as any host of its version would.
	on east 'tidemark clone vms/packed --at now vms/twin; tidemark guest start vms/twin; virsh destroy twin'
	prints east 'virsh dumpxml twin' "<nvram.* format='qcow2'"

	new_empty_guest east apart '--tpm default --xml ./devices/tpm/backend/source/@type=dir \
		--xml ./devices/tpm/backend/source/@path=/var/lib/libvirt/swtpm/apart'
	refuses east 'tidemark guest protect apart vms/apart' 'TPM without <source>'
}
