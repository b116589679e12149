# The guide with west under enforcing AppArmor. Each stage needs those before it. The guests have no system, because qemu
# within qemu would take too long to boot one.
APPARMOR_STAGES=(confined_hosts confined_set_up confined_drill confined_fail_over confined_protect local_program)

# Debian's rules deny this to any guest's swtpm, with or without Tidemark. It shows only if the firmware gets far enough.
DEBIANS_DENIAL='name="/etc/ssl/openssl\.cnf" .*comm="swtpm"'

no_denials() {
	local log
	log=$(on west dmesg)
	grep -q 'apparmor="STATUS"' <<<"$log" || fail "the kernel's log has nothing of AppArmor"
	! grep 'apparmor="DENIED"' <<<"$log" | grep -v "$DEBIANS_DENIAL" || fail 'AppArmor has denied these'
}

# runs_confined GUEST
runs_confined() {
	guests_are west running "$1"
	prints west "cat /proc/\$(</run/libvirt/qemu/$1.pid)/attr/current" '^libvirt-.* (enforce)'
	no_denials
}

stage_confined_hosts() {
	new_network
	new_emulated_host west "$package"
	prints west "cat /proc/$(main_pid west libvirtd)/attr/current" '^libvirtd (enforce)'
	new_empty_guest west early '' # its profile is loaded before the set-up changes the rules
	new_host east "$package"
	new_empty_guest east web ''
	new_empty_guest east db "$UEFI_AND_TPM"
	first_login
}

stage_confined_set_up() {
	follow 'Set up the hosts'
	follow 'Protect the guests'
	on west "cat >$PLAN" <<-END
		scope = "vms"
		check.agent = false
		drill.guests = { web.agent = false, db.agent = false }
	END
	eventually on west "tidemark plan check $PLAN"
	no_denials
}

stage_confined_drill() {
	local before traces='find /etc/apparmor.d/libvirt /var/log/{libvirt,swtpm} /var/lib/libvirt/{swtpm,qemu/nvram} -type f 2>/dev/null | sort || true'
	before=$(on west "$traces")
	on west "tidemark drill --plan $PLAN --report drill.html; grep -q data:image/ drill.html"
	diff <(echo "$before") <(on west "$traces") || fail 'the drill has left files'
	no_denials
}

stage_confined_fail_over() {
	cut_power east
	follow 'If east is lost'
	runs_confined web
	runs_confined db
	on west 'virsh destroy db; virsh destroy web'
}

stage_confined_protect() {
	local before profiles='ls /etc/apparmor.d/libvirt'
	before=$(on west "$profiles")
	on west 'tidemark pool create own; tidemark guest protect early own/early'
	runs_confined early
	on west 'tidemark guest release early --to /var/lib/libvirt/images'
	runs_confined early
	[[ $(on west "$profiles") == "$before" ]] || fail 'protect and release have left profiles'
}

# An installation without a package has the program in a folder that libvirtd's profile does not name.
stage_local_program() {
	on west 'mv /usr/bin/tidemark /usr/local/bin; virsh start web'
	runs_confined web
}
