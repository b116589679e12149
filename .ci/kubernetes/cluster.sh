# A Kubernetes cluster of three nodes on this machine, for the script run beside this file.
#
# The control plane runs in network, mount and process namespaces that lead nowhere else. Each node has its own network,
# /run, /var/lib, control groups, containerd and kubelet within those. So all ends with the first process of the namespaces.
# $work is the folder of all state, $bin that of the programs, and $logs that of their logs.

NODES=(n1 n2 n3)
# The address of the service kubernetes. The API server itself listens there, so the cluster needs no kube-proxy.
API=10.96.0.1

fail() { echo "$*" >&2 && exit 1; }

# Repeats a command until it succeeds.
await() {
	local deadline=$((SECONDS + 600))
	until "$@" &>/dev/null; do
		((SECONDS < deadline)) || { "$@" && return; } || fail "this does not get through: $*"
		sleep 2
	done
}

# Runs a command in the background, with a log of the given name.
spawn() { "${@:2}" &>>"$logs/$1.log" & }

# Makes an archive of the image localhost/NAME:test from the folder $work/images/NAME. Its program is /NAME, and its user
# and variables are those of a Containerfile, if one is given.
pack_image() (
	cd "$work/images"
	mkdir "$1.parts"
	tar -C "$1" -cf "$1.parts/layer.tar" .
	jq -Rn --arg name "$1" --arg arch "$(go env GOHOSTARCH)" --arg layer "$(sha256sum <"$1.parts/layer.tar" | cut -d' ' -f1)" '
		[inputs] as $lines | def all(word): [$lines[] | select(startswith(word)) | ltrimstr(word)];
		{os: "linux", architecture: $arch, rootfs: {type: "layers", diff_ids: ["sha256:\($layer)"]},
			config: {Entrypoint: ["/\($name)"], User: all("USER ")[0], Env: all("ENV ")}}' <"${2:-/dev/null}" >"$1.parts/config.json"
	echo "[{\"Config\": \"config.json\", \"RepoTags\": [\"localhost/$1:test\"], \"Layers\": [\"layer.tar\"]}]" >"$1.parts/manifest.json"
	tar -C "$1.parts" -cf "$1.tar" config.json layer.tar manifest.json
	rm -r "$1" "$1.parts"
)

# Prints the folders of this process's control group, one in each hierarchy.
own_cgroups() {
	local controllers path
	while IFS=: read -r _ controllers path; do
		if [[ -n $controllers ]]; then
			findmnt -nro TARGET -t cgroup -O "$controllers"
		else
			findmnt -nro TARGET -t cgroup2
		fi | sed "s|\$|$path|"
	done </proc/self/cgroup
}

enter_new_cgroup() {
	local parent file
	for parent in $(own_cgroups); do
		mkdir -p "$parent/$1"
		for file in cpuset.cpus cpuset.mems; do
			[[ ! -e $parent/cpuset.cpu_exclusive ]] || cat "$parent/$file" >"$parent/$1/$file"
		done
		echo 0 >"$parent/$1/cgroup.procs"
	done
}

# A kubelet wants these values for the whole machine. It gets plain files that have them.
cover_kernel_parameters() {
	local pair
	for pair in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
		kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
		install -D /dev/stdin "/run/parameters/${pair%=*}" <<<"${pair#*=}"
		mount --bind "/run/parameters/${pair%=*}" "/proc/sys/${pair%=*}"
	done
}

# Node nN has the address 192.0.2.N, and its pods 10.244.N.0/24.
make_network() {
	local node n
	sysctl -qw net.ipv4.ip_forward=1
	ip -batch - <<-END
		link set lo up
		link add switch up type bridge
		address add 192.0.2.254/24 dev switch
		address add $API/32 dev lo
	END
	for node in "${NODES[@]}"; do
		n=${node#n}
		ip netns add "$node"
		ip link add "$node" up master switch type veth peer eth0 netns "$node"
		ip route add "10.244.$n.0/24" via "192.0.2.$n"
		ip -n "$node" -batch - <<-END
			link set lo up
			link set eth0 up
			address add 192.0.2.$n/24 dev eth0
			route add default via 192.0.2.254
		END
	done
}

# Pods have their service accounts, and so the roles of the manifests. All else acts as the administrator.
start_control_plane() {
	local token
	token=$(openssl rand -hex 16)
	echo "$token,admin,admin,system:masters" >"$work/tokens.csv"
	openssl req -x509 -newkey rsa:2048 -noenc -keyout "$work/api.key" -out "$work/api.crt" -subj /CN=kubernetes \
		-addext "subjectAltName=IP:$API,DNS:kubernetes.default.svc" 2>/dev/null
	cat >"$KUBECONFIG" <<-END
		clusters: [{name: test, cluster: {server: "https://$API", certificate-authority: $work/api.crt}}]
		users: [{name: admin, user: {token: "$token"}}]
		contexts: [{name: test, context: {cluster: test, user: admin}}]
		current-context: test
	END
	spawn etcd etcd --data-dir /run/etcd
	spawn kube-apiserver kube-apiserver --etcd-servers http://127.0.0.1:2379 --secure-port 443 --advertise-address 192.0.2.254 \
		--service-cluster-ip-range "${API%.*}.0/24" --tls-cert-file "$work/api.crt" --tls-private-key-file "$work/api.key" \
		--token-auth-file "$work/tokens.csv" --authorization-mode RBAC --allow-privileged --kubelet-preferred-address-types InternalIP \
		--service-account-issuer https://kubernetes.default.svc --service-account-key-file "$work/api.crt" \
		--service-account-signing-key-file "$work/api.key"
	await kubectl get --raw /readyz
	spawn kube-controller-manager kube-controller-manager --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0 \
		--root-ca-file "$work/api.crt" --flex-volume-plugin-dir /run/flex --node-monitor-grace-period 10m
	spawn kube-scheduler kube-scheduler --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0
	kubectl create -k "$work/snapshot-definitions" >/dev/null
	await kubectl get volumesnapshots,volumesnapshotcontents,volumesnapshotclasses
	spawn snapshot-controller snapshot-controller --kubeconfig "$KUBECONFIG"
}

# Serves the names of the API and of the ready pods of headless services, as a cluster's DNS does.
serve_names() {
	mkdir /run/names
	echo "$API kubernetes.default.svc.cluster.local" >/run/names/api
	dnsmasq --keep-in-foreground --conf-file=/dev/null --user=root --log-facility=- --no-resolv --no-hosts --local=/#/ --addn-hosts=/run/names &
	local server=$! slice
	kubectl get endpointslices --all-namespaces --watch -o json | jq -c --unbuffered . | while read -r slice; do
		jq -r '.metadata as $m | .endpoints[]? | select(.hostname and .conditions.ready) |
			"\(.addresses[0]) \(.hostname).\($m.labels["kubernetes.io/service-name"]).\($m.namespace).svc.cluster.local"' \
			<<<"$slice" >"/run/names/$(jq -r .metadata.uid <<<"$slice")"
		kill -HUP "$server"
	done
}

configure_node() {
	local root=$work/$1
	mkdir -p "$root"/{run,lib,log,cni}
	cat >"$root/cni/pods.conflist" <<-END
		{"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "ptp",
			"ipam": {"type": "host-local", "subnet": "10.244.${1#n}.0/24", "routes": [{"dst": "0.0.0.0/0"}]}}]}
	END
	cat >"$root/containerd.toml" <<-END
		version = 2
		disabled_plugins = ["io.containerd.internal.v1.opt"]
		[plugins."io.containerd.grpc.v1.cri"]
		sandbox_image = "localhost/pause:test"
		restrict_oom_score_adj = true
		disable_apparmor = true
		cni = {bin_dir = "/usr/lib/cni", conf_dir = "$root/cni"}
	END
	cat >"$root/kubelet.yaml" <<-END
		apiVersion: kubelet.config.k8s.io/v1beta1
		kind: KubeletConfiguration
		authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
		authorization: {mode: AlwaysAllow}
		clusterDNS: [192.0.2.254]
		clusterDomain: cluster.local
		resolvConf: ""
		volumePluginDir: /run/flex
		protectKernelDefaults: true
		oomScoreAdj: 0
		failCgroupV1: false
		failSwapOn: false
		cgroupsPerQOS: false
		enforceNodeAllocatable: []
		makeIPTablesUtilChains: false
		localStorageCapacityIsolation: false
		# The images cannot be pulled again, however full this machine's disk is.
		imageGCHighThresholdPercent: 100
		evictionHard: {memory.available: 100Mi}
		# A kubelet notices an expanded volume only when it syncs the pod.
		syncFrequency: 20s
	END
}

# Runs in a node's new namespaces. The control groups are mounted again, so that the node sees only its own.
boot_node() {
	local root=$work/$1 cgroups type options target image
	hostname "$1"
	cgroups=$(findmnt -nro FSTYPE,FS-OPTIONS,TARGET -t cgroup,cgroup2)
	umount --recursive /sys
	mount -t sysfs sysfs /sys
	mount -t tmpfs tmpfs /sys/fs/cgroup
	while read -r type options target; do
		mount --mkdir -t "$type" -o "$options" "$type" "$target"
	done <<<"$cgroups"
	mount --bind "$root/run" /run
	mount --bind "$root/lib" /var/lib
	mount --bind "$root/log" /var/log
	mount --make-rshared /
	spawn "$1-containerd" containerd --config "$root/containerd.toml"
	await ctr version
	for image in "$work"/images/*.tar; do ctr --namespace k8s.io images import "$image"; done
	exec kubelet --config "$root/kubelet.yaml" --kubeconfig "$KUBECONFIG" --node-ip "192.0.2.${1#n}"
}

start_node() {
	configure_node "$1"
	enter_new_cgroup "${work##*/}-$1"
	exec nsenter --net="/run/netns/$1" unshare --mount --uts --ipc --cgroup bash -euc '. "$0"; boot_node "$1"' "${BASH_SOURCE[0]}" "$1"
}

start_cluster() {
	local node
	mount -t tmpfs tmpfs /run
	cover_kernel_parameters
	make_network
	start_control_plane
	spawn dns serve_names
	for node in "${NODES[@]}"; do spawn "$node-kubelet" start_node "$node"; done
	await kubectl wait --for condition=Ready "${NODES[@]/#/node/}"
}

# Removes what outlasts the namespaces: control groups, and after a failure loop devices. The file of such a device has
# the name of its record, and a kubelet may have put a second loop device on top of it.
remove_remains() {
	local record device cgroup
	for record in "$work"/n?/run/tidemark-kubernetes/devices/*.json; do
		[[ -e $record ]] || continue
		for device in $(losetup --noheadings --output NAME,BACK-FILE | grep -F "$(basename "$record" .json)" | cut -d' ' -f1); do
			losetup --detach $(losetup --noheadings --output NAME --associated "$device") "$device"
		done
	done
	for cgroup in $(own_cgroups); do
		find "$cgroup" -type d -path "*/${work##*/}-n*" -delete
	done
}
