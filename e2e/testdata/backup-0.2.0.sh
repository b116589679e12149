# backup.sh TONIGHT [LAST_NIGHT]
set -eu
new=$1 old=${2:-}
tidemark snap create "vms/db@$new"
for image in disk0 disk1; do
  uri="nbd://127.0.0.1:10809/vms/db/$image@$new"
  if [ -z "$old" ]; then
    qemu-img convert -f raw -O qcow2 "$uri" part.qcow2
  else
    nbdinfo --map="qemu:dirty-bitmap:$old" "$uri" > changed.txt
    awk '$3 == 1 {
      for (at = $1; at < $1 + $2; at += n) {
        n = $1 + $2 - at; if (n > 2^25) n = 2^25
        printf "read -q %.0f %.0f\n", at, n
      }
    }' changed.txt > reads.txt
    qemu-img create -q -f qcow2 -o cluster_size=4096 -F raw -b "$uri" part.qcow2
    qemu-io -C -f qcow2 part.qcow2 < reads.txt > reads.log    # -C keeps what it reads
    qemu-img rebase -u -f qcow2 -F qcow2 -b "$image.$old.qcow2" part.qcow2
  fi
  sync part.qcow2
  mv part.qcow2 "$image.$new.qcow2"
done
sync .
[ -z "$old" ] || tidemark snap remove "vms/db@$old"
