# The steps of .ci/run. Those that take long go through reuse, which repeats only what a change may affect.

# Whole sites are much slower under the race detector. So it sees those end-to-end tests in which most happens at once.
RACE_E2E_TESTS='^Test(Misfortunes|FourProcesses|Linearizable|StopUnderLoad|Webhooks|SynchronousDisaster|FrontLogIsNotPassedOver|DrillAtAReplica)$'
# The tests of these packages start whole sites too, or only read source or disk files, or run go.
NO_RACE_PACKAGES='^tidemark/(cmd/tidemark(-csi|/internal/(cli|bench|demo))$|deploy|docs|internal/(harness/(layout|reuse)|transfer/diskfile))'
# With the race detector, these packages have other code than the released program.
NO_RACE_PACKAGES+='|/(sockio|ioflusher)$'
# These tests run in step s3, which has a real S3 server.
S3_TESTS='^Test(BackupsEqualTheModel|Bucket|PostgreSQL)'

# A count, or a duration such as 5m. At the end of a duration go now and then calls a target
# failed whose worker was busy just then ("context deadline exceeded").
FUZZ_TIME="${FUZZ_TIME:-5000x}"
# The cases of the sweeps. Without the variable a sweep is skipped, so only its own step gets it.
SWEEP="${TIDEMARK_SWEEP:-sample}"
unset TIDEMARK_SWEEP TIDEMARK_LIBVIRT TIDEMARK_TEST_CEPH
GOTESTSUM=gotest.tools/gotestsum@v1.13.0
GOLANGCI=github.com/golangci/golangci-lint/v2/cmd/golangci-lint@v2.16.0
VERSITYGW=github.com/versity/versitygw/cmd/versitygw@v1.12.0

# The keys of internal/harness/reuse cover the environment, and so the machine.
machine() { describe_machine | sha256sum; }
reuse() { CI_MACHINE=$(machine) "$results/reuse" "${again[@]}" "$@"; }

# record FLAG... -- PACKAGE... runs go test, prints a line for each package and the output of failed tests, and records the
# results, including the reused ones.
record() {
	CI_MACHINE=$(machine) go run "$GOTESTSUM" --format pkgname --format-hide-empty-pkg --hide-summary skipped \
		--jsonfile "$(mktemp "$results/$step.XXXX.json")" --raw-command -- "$results/reuse" "${again[@]}" test "$@"
}

# By default the detector maps its memory again for each large buffer, and page faults are slow in a virtual machine.
# It also makes each program sleep for a second before it exits.
record_race() {
	CGO_ENABLED=1 GORACE='clear_shadow_mmap_threshold=268435456 atexit_sleep_ms=0' record -race -timeout 30m "$@"
}

# Applies a jq filter to the recorded events of tests.
test_events() { find "$results" -name '*.json' -exec jq -rR "fromjson? | select(.Test) | $1" {} +; }

# Prints "PACKAGE TEST" for each test that a table of promises names and that has not passed in this run.
unproven() {
	local named
	named=$({ sed -n '/^## Tests/,$p' docs/internals/guarantees.md && sed -n '/^## Promises/,$p' e2e/README.md; } |
		grep '^|' | grep -oE '`[a-z0-9/]+`|\bTest[A-Z]\w*' | tr -d '`' |
		awk '/^Test/ { print "tidemark/" package, $0; next } { package = $0 }' | sort -u) || return
	comm -23 - <(test_events 'select(.Action == "pass") | "\(.Package) \(.Test)"' | sort -u) <<<"$named"
}

step_format() {
	local wrong
	wrong="$(gofmt -l .)"
	if [[ -n "$wrong" ]]; then
		printf 'not formatted with gofmt:\n%s\n' "$wrong"
		return 1
	fi
}

# docs/site/hooks.py checks the links of the HTML, and each broken one is a warning.
step_manual() { mkdocs build --strict --site-dir "$results/manual"; }

# The linter includes all of go vet.
step_lint() { go run "$GOLANGCI" run ./...; }

# It would take the gate minutes to analyse Prometheus for two files.
step_lint_promql() { cd internal/harness/alerting/promql && go run "$GOLANGCI" run ./...; }

# The command that README.md names. It includes all tests of plain go test.
step_test() { record -tags=medium -- ./...; }

simulate() { reuse run go run ./e2e/sim "$@" | tee -a "$results/$step.log"; }

step_sim() {
	simulate run
	simulate explore --seed 1 --seeds 3
}

step_sim_explore() { simulate explore --seed 4 --seeds 37; }
step_sim_long() { simulate run e2e/sim/long/*.txt; }
step_sim_bugs() { simulate bugs --seed 1; }

# The tests of promises that step test has left out because they are slow.
step_promises() {
	local left packages
	left=$(unproven)
	[[ -n $left ]] || return 0
	mapfile -t packages < <(cut -d' ' -f1 <<<"$left" | sort -ru) # services first: they have the longest
	# Most packages have only one or two of them, which leave a processor idle while they wait.
	record -tags=long -timeout 20m -p "$((2 * $(nproc)))" -run "^($(cut -d' ' -f2 <<<"$left" | paste -sd'|'))\$" -- "${packages[@]}"
	left=$(unproven)
	[[ -z $left ]] || fail "these tests guard a promise, but were skipped or do not exist:"$'\n'"$left"
}

# Prints the packages that match a pattern of go, without those that match a regular expression.
packages_except() { go list -tags long "$1" | grep -vE "$2"; }

# Prints the packages in a path of git that have a test whose name matches a regular expression.
packages_with() {
	git grep --untracked -oE '^func Test\w+' -- "$2" | awk -F':func ' -v tests="$1" '$1 ~ /_test.go$/ && $2 ~ tests { print "tidemark/" $1 }' |
		xargs dirname | sort -u
}

# Go runs a subject on each processor. With more than three long tests in each, sites starve for seconds, and nodes take
# each other for dead.
step_e2e() { record -tags=long -timeout 30m -parallel 3 -skip "$S3_TESTS|$RACE_E2E_TESTS" -- $(packages_except ./e2e/... /libvirt$); }

# Prints a pattern of the tests that make random rounds. Under the race detector they would make only an eighth of them.
# Those with newHistoryRig would be skipped.
random_tests() {
	local names
	names=$(git ls-files '*_test.go' ':!e2e' | xargs awk -F'[ (]' '/^func / { name = $2 }
		name ~ /^Test/ && /Rounds|eachSeed|histories.Check|restart\(t, call|newHistoryRig/ { print name }' | sort -u | paste -sd'|')
	echo "^($names)\$"
}

# What step race_packages leaves out.
step_packages() {
	local status=0
	record -tags=long -timeout 30m -- $(packages_except ./... ^tidemark/e2e/ | grep -E "$NO_RACE_PACKAGES") || status=1
	record -tags=long -timeout 30m -run "$(random_tests)" -- $(packages_with "$(random_tests)" ':!e2e' | grep -vE "$NO_RACE_PACKAGES")
	return $status
}

# The concurrent core: a write's way from a client to the disks of primary and replica. No other step builds the cgo
# variant of ioflusher.
step_race() {
	record_race -tags=medium -- ./services/{replayer,journal}/... \
		./internal/{stream/bus,stream/frontlog/...,store/applier,nbd,gateway,mirror/feed,base/ioflusher}
	record_race -tags=long -run '^TestLinearizable$' -- ./e2e/cluster
}

# Fills the build cache for the next two steps, while earlier ones wait.
step_race_build() { CGO_ENABLED=1 go list -race -export ./cmd/tidemark >/dev/null; }

step_race_packages() {
	record_race -tags=long -skip "$(random_tests)" -- $(packages_except ./... "^tidemark/e2e/|/repo/bucket$|$NO_RACE_PACKAGES")
}

step_race_e2e() { record_race -tags=long -parallel 2 -run "$RACE_E2E_TESTS" -- $(packages_with "$RACE_E2E_TESTS" e2e); }

# Every combination of cut links among three nodes and a gateway, or a sample.
step_links() { TIDEMARK_SWEEP=$SWEEP record -tags=medium -timeout 30m -run '^TestLinkSweep$' -- ./e2e/cluster; }

# Real libvirtds with emulated guests, each of which takes a processor while it boots.
step_libvirt() {
	step_more_tools
	TIDEMARK_LIBVIRT=1 record -tags=long -timeout 30m -parallel "$((2 * $(nproc)))" -- ./e2e/libvirt
}

# All cases take hours, so go sets no limit.
step_damage() {
	TIDEMARK_SWEEP=$SWEEP record -tags=long -timeout 0 -parallel "$((2 * $(nproc)))" -run '^TestDamageSweep$' -- ./e2e/integrity
}

# The tests of S3 against a real server, which checks signatures. It has too many modules for go.mod.
step_s3() {
	local status=0 bin=/var/cache/tidemark-versitygw/${VERSITYGW#*@}
	step_more_tools
	[[ -x $bin/versitygw ]] || GOBIN=$bin go install "$VERSITYGW"
	export TIDEMARK_TEST_VERSITYGW=$bin/versitygw
	record -tags=long -- ./internal/feature/backup/repo/bucket || status=1
	record -tags=long -timeout 30m -run "$S3_TESTS" -- ./e2e/backup
	return $status
}

# bench compare with a real Ceph. These packages create no cluster.
step_ceph() {
	install_packages ceph-mon ceph-osd ceph-common fio qemu-utils nbdkit
	TIDEMARK_TEST_CEPH=1 record -tags=long -run '^TestBenchCompareBesideCeph$' -- ./e2e/clients
}

step_fuzz() { reuse run .ci/fuzz "$FUZZ_TIME"; }

# Steps deb and install run the demo with two sites.
step_demo() { reuse run go run ./cmd/tidemark demo --no-progress --nodes 3; }

# A failed build must not leave an older package to the later steps.
step_package() { rm -rf dist && deploy/release/build deb; }

# Only this machine's architecture: another one compiles everything again.
step_dist() {
	local want image
	rm -rf dist
	deploy/release/build "$(go env GOHOSTARCH)"
	(cd dist && sha256sum --check SHA256SUMS)
	# Step deb runs the binary of the .deb; the other formats must contain the same one.
	want=$(dpkg-deb --fsys-tarfile dist/*.deb | tar -xO ./usr/bin/tidemark | sha256sum | cut -d' ' -f1)
	tar -xzOf dist/tidemark_*.tar.gz --wildcards '*/tidemark' | sha256sum | grep "$want"
	rpm -qp --dump dist/*.rpm | grep "^/usr/bin/tidemark .* $want "
	if docker info &>/dev/null; then
		image=$(docker load --quiet --input dist/tidemark-image_* | sed -n 's/^Loaded image: //p')
		docker run --rm --network none "$image" version | grep "$(git rev-parse HEAD)"
		docker rmi "$image" >/dev/null
		image=$(docker load --quiet --input dist/tidemark-csi-image_* | sed -n 's/^Loaded image: //p')
		docker run --rm --network none "$image" version | grep '^tidemark-csi v'
		docker rmi "$image" >/dev/null
	fi
}

step_deb() { reuse whole 'dist/*.deb' -- .ci/installed deb; }

step_install() { reuse whole -- .ci/installed source; }

# on_hosts ROOTS [PATTERN] -- COMMAND... runs a command that installs the package on copies of root file systems, which its
# first run makes. Both arguments name what the result depends on.
on_hosts() {
	step_more_tools
	reuse whole 'dist/*.deb' "/var/cache/$1/var/lib/dpkg/status" "${@:2}"
}

KERNEL='/var/cache/tidemark-kernel/boot/vmlinuz-*'

step_systemd() { on_hosts 'tidemark-systemd/*' -- .ci/systemd; }
step_boot() { on_hosts 'tidemark-systemd/*' "$KERNEL" -- .ci/boot; }
step_lvm() { on_hosts tidemark-lvm -- .ci/lvm; }
step_hosts() { on_hosts 'tidemark-kvm/roots-*/bookworm' -- .ci/kvm/run; }
step_versions() { on_hosts 'tidemark-kvm/roots-*/*' -- .ci/kvm/run versions; }
step_apparmor() { on_hosts 'tidemark-kvm/roots-*/bookworm' "$KERNEL" -- .ci/kvm/run apparmor; }

step_kubernetes() {
	step_more_tools
	reuse whole "${TIDEMARK_TEST_KUBERNETES:-/var/cache/tidemark-kubernetes}/etcd" -- .ci/kubernetes/run
}
