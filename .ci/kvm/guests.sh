# The guests, and the checks of what they write. witness.service at both hosts appends to $work/records:
#   TIME HOST GUEST BOOT NUMBER ERRORS [UEFI-MARKS TPM-MARKS]
# $work/given-up has those of its lines that Tidemark has reported as lost, or was told to roll back.

GUESTS=(web db)
FIRST_RECORD=98304 # the sector, as in guest-init
declare -A OPTIONS=() # further options of virt-install, by guest
# The guests' boot loader is not signed.
UEFI_AND_TPM='--boot firmware=efi,firmware.feature0.name=secure-boot,firmware.feature0.enabled=no --tpm default'

new_guests() {
	local guest file address=10
	e2e/testdata/libvirt/make-disk "$work/guest.raw" .ci/kvm/guest-init
	for guest in "${GUESTS[@]}"; do
		file=/var/lib/libvirt/images/$guest.qcow2 address=$((address + 1))
		echo "$guest 192.168.122.$address" | dd of="$work/guest.raw" seek=$((FIRST_RECORD - 1)) conv=sync,notrunc status=none
		qemu-img convert -f raw -O qcow2 "$work/guest.raw" "$work/east$file"
		on east "virt-install --quiet --name $guest --memory 256 --vcpus 1 --osinfo debian11 --import --disk $file \
			--graphics vnc --autostart --noautoconsole ${OPTIONS[$guest]-}
			virsh dumpxml --inactive $guest >$guest-unprotected.xml"
	done
	rm "$work/guest.raw"
}

# new_empty_guest HOST NAME OPTIONS starts a guest without a system.
new_empty_guest() {
	on "$1" "virt-install --quiet --name $2 --memory 128 --vcpus 1 --osinfo debian11 --import --disk size=0.0078125 \
		--graphics vnc --noautoconsole $3"
}

# records_since TIME HOST GUEST
records_since() { awk -v time="$1" -v host="$2" -v guest="$3" '$1 > time && $2 == host && $3 == guest' "$work/records"; }

# The first record may have been on its way already.
has_written_since() { (($(records_since "$@" | wc -l) >= 3)); }

# await_records HOST [GUESTS] waits until the guests have synced new records at that host.
await_records() {
	local now=$EPOCHREALTIME guest
	for guest in ${2:-${GUESTS[*]}}; do eventually has_written_since "$now" "$1" "$guest"; done
}

# guests_are HOST STATE [GUESTS]
guests_are() {
	local guest
	for guest in ${3:-${GUESTS[*]}}; do prints "$1" "virsh domstate --reason $guest" "^$2"; done
}

count_boots() { cut -d' ' -f4 "$work/records" | sort -u | wc -l; }

# image_records HOST IMAGE prints the lines "BOOT NUMBER" of an image at that host's site.
image_records() { on "$1" "$OPERATOR image export --no-progress $2 -" | tail -c +$((FIRST_RECORD * 512 + 1)) | tr -d '\0'; }

# missing_records HOST GUEST prints the synced records that the guest's disk lacks, and that were not given up before.
missing_records() {
	local synced
	synced=$(grep " $2 " "$work/records" | grep -vxFf "$work/given-up")
	image_records "$1" "vms/$2/vda" >"$work/on-disk"
	awk '$2 != NR - 1 { exit 1 }' "$work/on-disk" || fail "the records on the disk of $2 have a hole"
	awk 'NF == 2 { stored[$0]; next } !(($4 " " $5) in stored)' "$work/on-disk" - <<<"$synced"
}

# give_up_since TIME HOST GUEST accepts that records are missing, if the guest synced them after that time.
give_up_since() {
	local missing
	missing=$(missing_records "$2" "$3")
	[[ -n $missing ]] || fail "$3 has lost no record, so this stage shows nothing"
	awk -v time="$1" '$1 < time { exit 1 }' <<<"$missing" || fail "$3 has lost records from before $1:"$'\n'"$missing"
	echo "$missing" >>"$work/given-up"
}

# check_guests HOST demands that the guests write at that host, and that nothing has gone wrong since their first boot.
# Only the guest $EXPOSED may have had errors.
check_guests() {
	local guest missing
	await_records "$1"
	awk -v exposed="${EXPOSED-}" '
		$6 != 0 && $3 != exposed { print "a guest has had I/O errors: " $0; exit 1 }
		($4 in seen) && $4 != latest[$3] { print "a guest runs twice: " $0; exit 1 }
		{ seen[$4]; latest[$3] = $4 }' "$work/records"
	for guest in "${GUESTS[@]}"; do
		[[ $guest != "${EXPOSED-}" ]] || continue
		missing=$(missing_records "$1" "$guest")
		[[ -z $missing ]] || fail "the disk of $guest lacks these records:"$'\n'"$missing"
	done
}

# without_reboot COMMAND... demands that east's guests live through a command.
without_reboot() {
	local before
	before=$(count_boots)
	"$@"
	check_guests east
	(($(count_boots) == before)) || fail "a guest has booted again during: $*"
}
