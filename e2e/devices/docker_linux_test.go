//go:build medium || long

package devices_test

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/tier"
)

// engine is a Docker engine with the plugin. It has namespaces for mounts and processes, and a /run, of its own: it meets
// no engine of the machine, and all its processes end with the test.
type engine struct {
	*volumeHost
	t       *testing.T
	inside  []string         // runs a command in its namespaces
	first   *harness.Process // its end is that of all processes inside
	dockerd *harness.Process
}

// engineInit drops the copies of other tests' mounts, which would keep their devices in use.
const engineInit = `set -e
findmnt -rno SOURCE,TARGET | while read -r source target; do
	case $source:$target in /dev/loop*:"$0"/* | /dev/nbd*:"$0"/*) umount -l "$(printf %b "$target")" || true ;; esac
done
mount -t tmpfs run /run
mount --make-rshared /
echo ready
sleep infinity & wait`

// remapInit gives the user daemon a range of ids, in an /etc that only the engine sees.
const remapInit = `mkdir /run/etc
echo daemon:200000:65536 >/run/etc/subuid
echo daemon:300000:65536 >/run/etc/subgid
mount -t overlay -o lowerdir=/run/etc:/etc etc /etc
chmod o+x "$0"`

func startEngine(v volumes, name string) *engine { return startEngineWith(v, name, "") }

// startEngineWith starts an engine with a value for userns-remap: none, or "daemon".
func startEngineWith(v volumes, name, remap string) *engine {
	t := v.t
	e := &engine{volumeHost: startVolumeHost(v, name), t: t}
	cgroup := "tidemark-" + filepath.Base(e.dir)
	t.Cleanup(func() {
		for _, pattern := range []string{"*/" + cgroup + "/*/", "*/" + cgroup, cgroup + "/*/", cgroup} {
			groups, _ := filepath.Glob(filepath.Join("/sys/fs/cgroup", pattern))
			for _, group := range groups {
				_ = os.Remove(group) // most matches are files, which go with their group
			}
		}
	})
	e.first = harness.StartProcess(t, name+"-init", e.path("init.log"), "unshare", "--mount", "--pid", "--mount-proc", "--kill-child", "sh", "-c", engineInit, os.TempDir())
	e.first.AwaitReady(t)
	namespaces := fmt.Sprintf("/proc/%d/ns/", e.first.PID())
	e.inside = []string{"nsenter", "--mount=" + namespaces + "mnt", "--pid=" + namespaces + "pid_for_children"}
	if remap != "" {
		harness.RunTool(t, e.dir, e.inside[0], slices.Concat(e.inside[1:], []string{"sh", "-ec", remapInit, e.dir})...)
	}
	v.is("", os.WriteFile(e.path("daemon.json"), fmt.Appendf(nil, `{
		"data-root": %q, "deprecated-key-path": %q, "cgroup-parent": %q, "exec-opts": ["native.cgroupdriver=cgroupfs"], "storage-driver": "vfs",
		"bridge": "none", "iptables": false, "ip-forward": false, "live-restore": true, "oom-score-adjust": 1, "userns-remap": %q
	}`, e.path("docker"), e.path("key.json"), "/"+cgroup, remap), 0o600))
	e.startPlugin()
	e.startDockerd()
	// There is no registry, so the image is made of this machine's programs.
	harness.RunTool(t, e.dir, "sh", "-ec", `mkdir -p root/bin; cp "$(command -v busybox)" "$(command -v sqlite3)" root/bin; ln -s busybox root/bin/sh
		cp -L --parents $(ldd root/bin/sqlite3 | grep -o '/[^ ]*') root; tar -C root -cf image.tar .`)
	e.docker("import", e.path("image.tar"), "sqlite")
	return e
}

// named runs a command inside, under a name by which [engine.kill] finds it.
func (e *engine) named(name string) []string {
	return slices.Concat(e.inside, []string{"sh", "-c", `echo $$ >"$0"; exec "$@"`, "/run/" + name + ".started"})
}

func (e *engine) kill(name string, p *harness.Process) {
	harness.RunTool(e.t, e.dir, e.inside[0], slices.Concat(e.inside[1:], []string{"sh", "-c", `kill -KILL "$(cat "$0")"`, "/run/" + name + ".started"})...)
	<-p.Ended
}

func (e *engine) startPlugin() {
	defer e.t.Cleanup(e.first.Kill) // before nsenter is killed, which would leave its child
	e.volumeHost.startPlugin("/run/docker/plugins/tidemark.sock", e.named("plugin")...)
}

func (e *engine) startDockerd() {
	defer e.t.Cleanup(e.first.Kill)
	e.dockerd = harness.StartProcess(e.t, "dockerd", e.path("dockerd.log"), append(e.named("dockerd"),
		"unshare", "--net", "dockerd", "--config-file", e.path("daemon.json"), "--host", "unix://"+e.path("docker.sock"))...)
	harness.Await(e.t, harness.WaitTimeout, "dockerd answers", func() error {
		_, err := e.try("version")
		return err
	})
}

func (e *engine) try(args ...string) (string, error) {
	return harness.TryTool(e.t, e.dir, "docker", append([]string{"--config", e.dir, "--host", "unix://" + e.path("docker.sock")}, args...)...)
}

func (e *engine) docker(args ...string) string {
	e.t.Helper()
	out, err := e.try(args...)
	if err != nil {
		e.t.Fatalf("docker %s: %v\n%s", strings.Join(args, " "), err, out)
	}
	return strings.TrimSpace(out)
}

func withDatabase(flags ...string) []string {
	return slices.Concat([]string{"run", "--pull", "never", "--network", "none", "--mount", "src=db,dst=/db,volume-driver=tidemark"}, flags)
}

// startWriter starts a container that inserts rows, and prints the number of each after its commit.
func (e *engine) startWriter() {
	e.docker(withDatabase("--detach", "--name", "writer", "sqlite", "sh", "-ec", `
		sqlite3 /db/rows 'create table if not exists t(n integer primary key, data blob)'
		while n=$(sqlite3 /db/rows 'pragma synchronous=extra; insert into t(data) values(randomblob(9000)) returning n'); do echo "committed $n"; done`)...)
}

// committed returns the number of the last row that the writer has committed.
func (e *engine) committed() (n int) {
	for line := range strings.Lines(e.docker("logs", "writer")) {
		if text, ok := strings.CutPrefix(strings.TrimSpace(line), "committed "); ok {
			n, _ = strconv.Atoi(text)
		}
	}
	return n
}

func (e *engine) awaitMoreRows() {
	e.t.Helper()
	want := e.committed() + 20
	harness.Await(e.t, harness.WaitTimeout, "the writer commits", func() error {
		return harness.Unless(e.committed() >= want, "%s", e.docker("logs", "--tail", "3", "writer"))
	})
}

// hasRows checks that the database is whole, and has the rows up to n.
func (e *engine) hasRows(n int) {
	e.t.Helper()
	got := e.docker(withDatabase("--rm", "sqlite", "sqlite3", "/db/rows", fmt.Sprintf("pragma integrity_check; select count(*) from t where n <= %d", n))...)
	if want := fmt.Sprint("ok\n", n); got != want {
		e.t.Fatalf("the database says %q, want %q", got, want)
	}
}

// TestDockerMovesADatabase is not parallel: its namespaces would copy the mounts of other tests.
func TestDockerMovesADatabase(t *testing.T) {
	tier.Long(t)
	harness.Need(t, "docker", "dockerd", "sqlite3", "busybox")
	v := startVolumes(t)
	a, b := startEngine(v, "a"), startEngine(v, "b")
	a.docker("volume", "create", "-d", "tidemark", "-o", "size=10G", "db")
	if got := b.docker("volume", "ls", "--format", "{{.Driver}} {{.Name}} {{.Scope}}"); got != "tidemark db global" {
		t.Errorf("the other host lists %q", got)
	}
	a.startWriter()
	a.awaitMoreRows()
	if out, err := b.try(withDatabase("--rm", "sqlite", "sh", "-c", ":")...); err == nil || !harness.Contains(out, "(a)") {
		t.Fatalf("a second host: %v\n%s", err, out)
	}
	if out, err := b.try("volume", "rm", "db"); err == nil || !harness.Contains(out, "in use") {
		t.Fatalf("a removal at another host: %v\n%s", err, out)
	}
	a.docker("cp", "writer:/db/rows", a.path("copied"))
	a.awaitMoreRows()
	a.docker("kill", "writer")
	b.hasRows(a.committed())
	a.docker("rm", "writer")

	b.startWriter()
	b.kill("plugin", b.plugin)
	b.startPlugin()
	b.kill("dockerd", b.dockerd)
	b.startDockerd()
	b.awaitMoreRows()

	// To the site, a host whose gateway has died is dead.
	b.gateway.Kill()
	a.hasRows(b.committed())
	a.startWriter()
	a.awaitMoreRows()
	b.gateway.Start()
	b.docker("wait", "writer") // it ends with the first error
	b.docker("rm", "writer")
	a.docker("kill", "writer")
	b.hasRows(a.committed())
	a.docker("rm", "writer")
	b.docker("volume", "rm", "db")
	v.awaitDirectories()
}

func TestDockerRemembersAVolumeThroughAnOutage(t *testing.T) {
	tier.Long(t)
	harness.Need(t, "docker", "dockerd", "sqlite3", "busybox")
	v := startVolumes(t)
	e := startEngine(v, "a")
	e.docker("volume", "create", "-d", "tidemark", "--label", "team=shop", "-o", "size=32M", "db")
	e.docker(withDatabase("--name", "stopped", "sqlite", "sh", "-c", ":")...)
	v.site.Terminate()
	if out, err := e.try("volume", "inspect", "db"); err == nil || !harness.Contains(out, "error while checking") {
		t.Errorf("while the site is away: %v\n%s", err, out)
	}

	// A plugin that the site refuses closes the connection at once, so Docker repeats the request, without its body.
	e.kill("plugin", e.plugin)
	e.v.key.Commands = &harness.Site{}
	e.startPlugin()
	v.site.Start()
	if out, err := e.try("volume", "inspect", "db"); err == nil || !harness.Contains(e.plugin.LastWords(), "without its body") {
		t.Errorf("without a key: %v\n%s", err, out)
	}
	e.kill("plugin", e.plugin)
	e.v = v
	e.startPlugin()

	if got := e.docker("volume", "inspect", "--format", "{{.Labels}}", "db"); got != "map[team:shop]" {
		t.Errorf("the labels are %s", got)
	}
	if out, err := e.try("volume", "rm", "db"); err == nil || !harness.Contains(out, "volume is in use") {
		t.Errorf("a removal under a stopped container: %v\n%s", err, out)
	}

	// Docker forgets the container if it starts while the plugin cannot answer.
	v.site.Terminate()
	e.kill("dockerd", e.dockerd)
	e.startDockerd()
	v.site.Start()
	if out, err := e.try("volume", "rm", "db"); err == nil || !harness.Contains(out, "in use by the container") {
		t.Errorf("a removal under a forgotten container: %v\n%s", err, out)
	}
	e.docker("rm", "stopped")
	e.docker("volume", "rm", "db")
	// An anonymous volume goes with its container.
	e.docker("run", "--rm", "--pull", "never", "--network", "none", "--mount", "dst=/db,volume-driver=tidemark,volume-opt=size=8M", "sqlite", "sh", "-c", ":")
	if left := e.docker("volume", "ls", "--quiet"); left != "" {
		t.Errorf("%s is left", left)
	}
}

func TestDockerWithRemappedUsersWritesToAnEmptyVolume(t *testing.T) {
	tier.Long(t)
	harness.Need(t, "docker", "dockerd", "sqlite3", "busybox")
	e := startEngineWith(startVolumes(t), "a", "daemon")
	run := func(script string) string { return e.docker(withDatabase("--rm", "sqlite", "sh", "-ec", script)...) }
	const show = "busybox stat -c '%u:%g %a' /db"
	if got := run("echo rows >/db/file; " + show + "; busybox rm /db/file; busybox chown 7:8 /db"); got != "0:0 755" {
		t.Errorf("a new volume is %s", got)
	}
	if got := run(show); got != "7:8 755" {
		t.Errorf("a volume whose owner a container has chosen is %s", got)
	}
}
