# What the script run does in its cluster. Each check continues from the one before it.

CHECKS=(manifests_are_accepted site_and_driver_start pod_writes volume_expands snapshot_is_restored claim_is_cloned
	raw_volume_is_shared key_is_replaced site_node_restarts gateway_restarts gateway_pod_is_replaced
	volume_moves_when_its_pod_ends volume_is_taken_from_a_node_out_of_service all_is_deleted)

# Runs a script in a pod.
on() { kubectl exec "$1" -- sh -ec "$2"; }

tidemark() { kubectl -n tidemark exec tidemark-1 -- /tidemark "$@"; }

# claim NAME CLASS SIZE [MORE OF ITS SPEC]
claim() {
	kubectl create -f - <<-END
		{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: $1}, spec: {
			storageClassName: $2, resources: {requests: {storage: $3}}, ${4:-accessModes: [ReadWriteOnce]}}}
	END
	await kubectl wait --for jsonpath=.status.phase=Bound "pvc/$1"
}

# pod NAME NODE CLAIM [HOW IT USES THAT]. The pod is not root, so it can write only if fsGroup works.
pod() {
	local use=${4:-'volumeMounts: [{name: data, mountPath: /data}]'}
	kubectl create -f - <<-END
		{apiVersion: v1, kind: Pod, metadata: {name: $1}, spec: {
			nodeSelector: {kubernetes.io/hostname: $2}, tolerations: [{operator: Exists}],
			securityContext: {runAsUser: 999, fsGroup: 999},
			containers: [{name: shell, image: "localhost/pause:test", $use}],
			volumes: [{name: data, persistentVolumeClaim: {claimName: $3}}]}}
	END
}

ready() { await kubectl wait --for condition=Ready "${@/#/pod/}"; }

# Writes a file of random bytes into a pod's volume, and keeps its checksum outside the volume.
write() { on "$1" "dd if=/dev/urandom of=/data/$2 bs=1M count=8 conv=fsync status=none; sync /data; sha256sum /data/$2" >"$work/$2.sum"; }

# cannot_write POD MESSAGE. The pod must still run scripts, or the write would fail for that reason.
cannot_write() {
	on "$1" true
	if write "$1" refused; then fail "$2"; fi
}

# Checks that a pod's volume has exactly these files, as they were written.
has() { on "$1" 'find /data -maxdepth 1 -type f | sort | xargs sha256sum' | diff - <(cd "$work" && cat $(printf '%s.sum\n' "${@:2}" | sort)); }

is_larger_than() { (($(on "$1" 'df -Pm /data' | awk 'END { print $2 }') > $2)); }

has_event() { kubectl get events --field-selector "involvedObject.name=$1" -o jsonpath='{..message}' | grep "$2"; }

# Checks that a command succeeds, and prints nothing.
is_empty() {
	local output
	output=$("$@") && ! grep . <<<"$output"
}

# As they are, and with the manual's examples. A deprecated or unknown field is an error.
manifests_are_accepted() {
	kubectl apply -f deploy/kubernetes/namespace.yaml
	kubectl apply --dry-run=server --warnings-as-errors -k deploy/kubernetes >/dev/null
	awk '/^```/ { code = $0 == "```yaml"; print "---"; next } code' docs/guides/kubernetes.md |
		kubectl apply --dry-run=server --warnings-as-errors -f -
}

# Prints the changes that the manifests need here, apart from the names of the images.
patches() {
	local pair
	# The module does not have the sidecar livenessprobe, which answers the driver's probe.
	for pair in Deployment:tidemark-controller DaemonSet:tidemark-node; do
		patch_containers "${pair%:*}" "${pair#*:}" '{name: probe, $patch: delete}, {name: driver, livenessProbe: null}'
	done
	# After a failure, only loop devices are cleaned up.
	patch_containers DaemonSet tidemark-gateway '{name: devices, env: [{name: TIDEMARK_DEVICE_DRIVER, value: fuse}]}'
	# No container can have a capability that the machine withholds.
	setpriv --dump | grep -q '^Capability bounding set:.*sys_resource' ||
		patch_containers DaemonSet tidemark-gateway '{name: gateway, securityContext: {capabilities: {add: null}}}'
}

patch_containers() {
	echo "- patch: '{apiVersion: apps/v1, kind: $1, metadata: {name: $2}, spec: {template: {spec: {containers: [$3]}}}}'"
}

await_installation() {
	await kubectl -n tidemark wait --for condition=Ready pod/tidemark-{0,1,2}
	await kubectl -n tidemark wait --for jsonpath=.status.numberReady=3 daemonset/tidemark-{gateway,node}
	await kubectl -n tidemark wait --for jsonpath=.status.readyReplicas=1 deployment/tidemark-controller
	await tidemark status --check
}

site_and_driver_start() {
	local n name
	for n in 1 2 3; do
		install -d -o 65532 -g 65532 "$work/n$n/lib/tidemark-site"
		kubectl label node "n$n" "tidemark/disk=$((n - 1))"
	done
	mkdir "$work/manifests"
	cp -r deploy/kubernetes "$work/manifests/base"
	{
		printf 'resources: [base]\nimages:\n'
		for name in tidemark tidemark-csi "${SIDECARS[@]}"; do echo "- {name: $name, newName: localhost/$name, newTag: test}"; done
		echo patches:
		patches
	} >"$work/manifests/kustomization.yaml"
	kubectl apply -k "$work/manifests" >/dev/null
	await_installation
}

# On xfs, because a mounted ext4 grows only with the capability SYS_RESOURCE.
pod_writes() {
	kubectl create -f - <<-END
		{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: xfs}, provisioner: csi.tidemark,
			allowVolumeExpansion: true, mountOptions: [noatime], parameters: {csi.storage.k8s.io/fstype: xfs}}
	END
	claim db xfs 512Mi
	claim plain tidemark 64Mi 'accessModes: [ReadWriteOncePod]'
	pod db n1 db
	pod plain n2 plain
	ready db plain
	on db 'grep " /data xfs .*noatime" /proc/mounts'
	on plain 'grep " /data ext4 " /proc/mounts'
	write db first
	write plain other
	has db first
}

volume_expands() {
	kubectl patch pvc db -p '{"spec": {"resources": {"requests": {"storage": "1Gi"}}}}'
	await kubectl wait --for jsonpath=.status.capacity.storage=1Gi pvc/db
	is_larger_than db 900
	has db first
}

# At the node of its source, where the copy has the UUID of a mounted xfs.
snapshot_is_restored() {
	kubectl create -f - <<-END
		{apiVersion: snapshot.storage.k8s.io/v1, kind: VolumeSnapshot, metadata: {name: monday},
			spec: {volumeSnapshotClassName: tidemark, source: {persistentVolumeClaimName: db}}}
	END
	await kubectl wait --for jsonpath=.status.readyToUse=true volumesnapshot/monday
	write db second
	claim restored xfs 2Gi 'accessModes: [ReadWriteOnce], dataSource: {apiGroup: snapshot.storage.k8s.io, kind: VolumeSnapshot, name: monday}'
	pod restored n1 restored
	ready restored
	has restored first
	is_larger_than restored 1900
}

claim_is_cloned() {
	claim clone tidemark 128Mi 'accessModes: [ReadWriteOnce], dataSource: {kind: PersistentVolumeClaim, name: plain}'
	pod clone n3 clone
	ready clone
	has clone other
	is_larger_than clone 100
}

raw_volume_is_shared() {
	local device='securityContext: {runAsUser: 0}, volumeDevices: [{name: data, devicePath: /disk}]'
	claim raw tidemark 16Mi 'accessModes: [ReadWriteMany], volumeMode: Block'
	pod raw-1 n1 raw "$device"
	pod raw-2 n2 raw "$device"
	pod raw-3 n2 raw "$device"
	ready raw-1 raw-2 raw-3
	on raw-1 'dd if=/dev/urandom bs=1M count=1 iflag=fullblock status=none | tee /disk | sha256sum; sync /disk' >"$work/raw.sum"
	kubectl delete --timeout 10m pod raw-2
	on raw-3 'dd if=/disk bs=1M count=1 iflag=direct status=none | sha256sum' | diff - "$work/raw.sum"
}

# The snapshotter only asks for group snapshots, and works without them.
check_roles() {
	local refusals
	refusals=$(grep -rhs 'is forbidden' "$work"/n?/log/pods) || true # a log may go while it is read
	if grep -v volumegroupsnapshot <<<"$refusals" | grep .; then fail "a role lacks a right"; fi
}

# The second apply runs the job again, beside the running site. Volumes stay mounted while the driver restarts.
key_is_replaced() {
	check_roles # the logs go with their pods
	await is_empty kubectl -n tidemark get jobs -o name
	kubectl -n tidemark delete secret tidemark-driver
	kubectl apply -k "$work/manifests" >/dev/null
	await kubectl -n tidemark get secret tidemark-driver
	kubectl -n tidemark delete --timeout 10m pod -l 'app.kubernetes.io/name in (tidemark-node, tidemark-controller)'
	tidemark access revoke driver-1
	await_installation
	has db first second
}

# It comes back with another address.
site_node_restarts() {
	kubectl -n tidemark delete --timeout 10m pod tidemark-0
	write db third
	await_installation
}

# Runs kubectl on the gateway's pod at a node.
gateway_at() { kubectl -n tidemark "$2" pod -l app.kubernetes.io/name=tidemark-gateway --field-selector "spec.nodeName=$1" "${@:3}"; }

gateway_restarts() {
	local container
	container=$(gateway_at n1 get -o jsonpath='{..containerStatuses[?(@.name=="gateway")].containerID}')
	ctr --address "$work/n1/run/containerd/containerd.sock" --namespace k8s.io tasks kill --signal KILL "${container#*//}"
	write db fourth
	await_installation
}

# Without a drain, so the devices at that node die under their pods.
gateway_pod_is_replaced() {
	gateway_at n3 delete --timeout 10m
	cannot_write clone "a device works without its helper"
	kubectl delete --timeout 10m pod clone
	pod clone n3 clone
	ready clone
	has clone other
}

volume_moves_when_its_pod_ends() {
	pod db-2 n2 db
	await has_event db-2 'is in use at node n1'
	write db fifth
	kubectl delete --timeout 10m pod db
	ready db-2
	has db-2 first second third fourth fifth
}

# The former pod tolerates the taint, and so plays a node that still runs.
volume_is_taken_from_a_node_out_of_service() {
	kubectl taint node n2 node.kubernetes.io/out-of-service=nodeshutdown:NoExecute
	pod db-3 n3 db
	ready db-3
	cannot_write db-2 "the former node can still write"
	has db-3 first second third fourth fifth
	kubectl delete --timeout 10m pod db-2
	kubectl taint node n2 node.kubernetes.io/out-of-service-
	await_installation
}

all_is_deleted() {
	kubectl delete --timeout 10m pods,pvc,volumesnapshots --all
	await is_empty kubectl get pv,volumesnapshotcontents -o jsonpath='{.items[?(@.spec.csi)].metadata.name}{.items[?(@.spec.driver)].metadata.name}'
	await is_empty find "$work"/n?/run/tidemark-kubernetes/devices -name '*.json'
	tidemark image list | awk 'NR > 1 { print "this image is left:", $0; exit 1 }'
	check_roles
}
