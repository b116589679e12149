package deploy_test

import (
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"tidemark/deploy"
	"tidemark/internal/auth/grants"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
)

const (
	unitFolder    = "systemd"
	gatewaySocket = "tidemark-gateway.socket"
)

// units returns the services that share the sandbox, by their files' names. The others have tests of their own.
func units(t *testing.T) map[string]deploy.Unit {
	t.Helper()
	names, err := filepath.Glob(filepath.Join(unitFolder, "*.service"))
	if err != nil {
		t.Fatal(err)
	}
	all := map[string]deploy.Unit{}
	for _, name := range names {
		u, err := deploy.ReadUnit(unitFolder, filepath.Base(name))
		if err != nil {
			t.Fatal(err)
		}
		if _, err := os.Stat(name + ".d/10-process.conf"); err != nil {
			all[u.Name] = u
		}
	}
	return all
}

// command is what a unit runs, with the variables of the environment files in this folder.
func command(t *testing.T, u deploy.Unit) []string {
	t.Helper()
	variables := map[string]string{
		"TIDEMARK_FLAGS": "--log-level warn", "TIDEMARK_CLUSTER_LISTEN": "n1:6222", "TIDEMARK_CLUSTER_JOIN": "n1:6222,n2:6222,n3:6222",
	}
	for _, file := range []string{"systemd/tidemark.env", "nats/nats-server.env"} {
		more, err := deploy.ReadEnvironment(file)
		if err != nil {
			t.Fatal(err)
		}
		for name, value := range more {
			variables[name] = value
		}
	}
	words, err := u.Command(map[string]string{"i": "east", "d": "/run/credentials/" + u.Name}, variables)
	if err != nil {
		t.Fatal(err)
	}
	return words
}

// TestUnitsRunTheProgram: the program takes every unit's flags, each service has a unit
// that runs it alone, and journal and replayer of a node share its data folder and name.
func TestUnitsRunTheProgram(t *testing.T) {
	flagOf := func(words []string, flag string) string {
		if i := slices.Index(words, flag); i >= 0 && i+1 < len(words) {
			return words[i+1]
		}
		return ""
	}
	folders, nodes, addresses := map[string]bool{}, map[string]bool{}, map[string]bool{}
	for name, u := range units(t) {
		words := command(t, u)
		if words[0] == "/usr/local/bin/nats-server" {
			continue
		}
		if words[0] != "/usr/local/bin/tidemark" {
			t.Errorf("%s runs %q", name, words[0])
			continue
		}
		if err := accepts(t, words[1:]...); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		if words[1] != "serve" && words[1] != "gateway" {
			continue
		}
		state := "/var/lib/" + strings.ReplaceAll(u.All("Service", "StateDirectory")[0], "%i", "east")
		if data := flagOf(words, "--data"); data != state {
			t.Errorf("%s keeps its data in %s and may write to %s", name, data, state)
		}
		services := flagOf(words, "--services")
		if services == "" {
			continue
		}
		if name != "tidemark-"+services+".service" {
			t.Errorf("%s runs %s", name, services)
		}
		folders[flagOf(words, "--data")], nodes[flagOf(words, "--node")] = true, true
		for _, flag := range []string{"--nbd", "--http"} {
			if address := flagOf(words, flag); address != "" && addresses[address] {
				t.Errorf("%s listens on %s, and so does another", name, address)
			} else if address != "" {
				addresses[address] = true
			}
		}
	}
	if len(folders) != 1 || len(nodes) != 1 {
		t.Errorf("the services of a node have folders %v and names %v", folders, nodes)
	}
	for _, service := range append(grants.Services(), "nats", "gate") {
		if _, ok := units(t)["tidemark-"+service+".service"]; !ok {
			t.Errorf("%s has no unit", service)
		}
	}
}

// serve refuses a bare mount point only if it can keep its guestbook elsewhere. A site keeps it when it grows.
func TestUnitsOfferAGuestbookOutsideTheData(t *testing.T) {
	const folder = "tidemark-guestbook/%i"
	for _, name := range []string{"tidemark-site@.service", "tidemark-node@.service"} {
		u := units(t)[name]
		if !slices.Contains(u.All("Service", "StateDirectory"), folder) ||
			!slices.Contains(u.All("Service", "Environment"), "TIDEMARK_DEFAULT_GUESTBOOK=/var/lib/"+folder+"/guests") {
			t.Errorf("%s offers no writable guestbook in /var/lib/%s", name, folder)
		}
	}
}

// TestUnitsLeaveTimeToStop: systemd kills nothing that serve would still wait for.
func TestUnitsLeaveTimeToStop(t *testing.T) {
	for name, u := range units(t) {
		seconds, err := strconv.Atoi(u.Get("Service", "TimeoutStopSec"))
		if err != nil {
			t.Fatalf("%s: TimeoutStopSec: %v", name, err)
		}
		need := stopTimeout(t, 1, false)
		if strings.Contains(name, "@") {
			need = stopTimeout(t, 4, true)
		}
		if got := time.Duration(seconds) * time.Second; got < need {
			t.Errorf("%s: stopped for at most %s, which may need %s", name, got, need)
		}
	}
}

// TestUnitsKeepSeedsOutOfSight: a service reads the seed of its own user, by credential.
func TestUnitsKeepSeedsOutOfSight(t *testing.T) {
	for _, service := range append(grants.Services(), "gate") {
		u := units(t)["tidemark-"+service+".service"]
		want := "nats.seed:/etc/tidemark/keys/" + service + ".seed"
		if got := u.All("Service", "LoadCredential"); len(got) != 1 || got[0] != want {
			t.Errorf("%s loads %q, want %q", u.Name, got, want)
		}
		if words := command(t, u); !slices.Contains(words, "/run/credentials/"+u.Name+"/nats.seed") {
			t.Errorf("%s does not use its credential: %q", u.Name, words)
		}
	}
}

// Only serve and gateway tell systemd that they are ready: any other unit of type notify stays "activating".
func TestUnitsHaveTheirTypeUserAndOrder(t *testing.T) {
	for name, u := range units(t) {
		want := "exec tidemark-nats"
		if verb := command(t, u)[1]; verb == "serve" || verb == "gateway" {
			want = "notify tidemark"
		}
		if got := u.Get("Service", "Type") + " " + u.Get("Service", "User"); got != want {
			t.Errorf("%s has type and user %q, want %q", name, got, want)
		}
		if !slices.Contains(u.All("Unit", "Before"), "libvirt-guests.service") {
			t.Errorf("%s may stop before the guests of its host", name)
		}
	}
}

// TestUnitsAreHardened: what the shared drop-in says reaches every unit.
func TestUnitsAreHardened(t *testing.T) {
	for name, u := range units(t) {
		for key, want := range map[string]string{
			"NoNewPrivileges": "yes", "ProtectSystem": "strict", "ProtectHome": "yes", "PrivateDevices": "yes",
			"CapabilityBoundingSet": "", "RestrictSUIDSGID": "yes", "UMask": "0077", "Restart": "on-failure",
		} {
			got := u.All("Service", key)
			if name == "tidemark-gateway.service" { // for PR_SET_IO_FLUSHER
				got = slices.DeleteFunc(got, func(value string) bool { return value == "CAP_SYS_RESOURCE" })
			}
			if len(got) != 1 || got[0] != want {
				t.Errorf("%s: %s is %q, want %q", name, key, got, want)
			}
		}
		if user := u.Get("Service", "User"); user == "" || user == "root" {
			t.Errorf("%s runs as %q", name, user)
		}
		filter := u.All("Service", "SystemCallFilter")
		if !slices.Contains(filter, "@system-service") || !slices.Contains(filter, "~@privileged @resources") {
			t.Errorf("%s lets system calls %q through", name, filter)
		}
		if limit, err := strconv.Atoi(u.Get("Service", "LimitNOFILE")); err != nil || limit < 65536 {
			t.Errorf("%s may open %d files (%v)", name, limit, err)
		}
	}
}

// A listener refuses a client whose user or process it cannot see.
func TestUnitsSeeTheirClients(t *testing.T) {
	for name, u := range units(t) {
		if verb := command(t, u)[1]; verb != "serve" && verb != "gateway" {
			continue
		}
		for _, key := range []string{"PrivateUsers", "ProtectProc", "PrivatePIDs", "PrivateNetwork", "DynamicUser"} {
			if got := u.Get("Service", key); got != "" {
				t.Errorf("%s has %s=%s", name, key, got)
			}
		}
		if families := u.Get("Service", "RestrictAddressFamilies"); !strings.Contains(families, "AF_NETLINK") {
			t.Errorf("%s cannot ask who owns a TCP connection: it may use only %s", name, families)
		}
	}
}

// systemRoot is a system's root with the units installed, for systemd's own tools.
func systemRoot(t *testing.T) string {
	t.Helper()
	if _, err := exec.LookPath("systemd-analyze"); err != nil {
		tier.Missing(t, "systemd-analyze is missing")
	}
	root := t.TempDir()
	own := filepath.Join(root, "etc/systemd/system")
	if err := os.CopyFS(own, os.DirFS(unitFolder)); err != nil {
		t.Fatal(err)
	}
	if err := os.CopyFS(filepath.Join(root, "usr/lib/systemd/system"), os.DirFS("/usr/lib/systemd/system")); err != nil {
		tier.Missing(t, "systemd's own units: "+err.Error())
	}
	for _, name := range []string{"usr/local/bin/tidemark", "usr/local/bin/nats-server", "bin/kill"} {
		name = filepath.Join(root, name)
		if err := os.MkdirAll(filepath.Dir(name), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(name, nil, 0o700); err != nil { //nolint:gosec // it stands for a program
			t.Fatal(err)
		}
	}
	return root
}

// installed is a unit's name as it is started: an instance of a template.
func installed(name string) string { return strings.Replace(name, "@.", "@east.", 1) }

// TestSystemdTakesTheUnits: systemd knows every setting, and finds little exposed.
func TestSystemdTakesTheUnits(t *testing.T) {
	tier.Medium(t)
	root := systemRoot(t)
	for name := range units(t) {
		if out, err := output(t, exec.CommandContext(bounded(t), "systemd-analyze", "verify", "--root="+root, "--man=no", installed(name))); err != nil || out != "" {
			t.Errorf("verify %s: %v\n%s", name, err, out)
		}
		const tenthsOfExposure = 20 // of 100: "OK" ends at 50
		out, err := output(t, exec.CommandContext(bounded(t), "systemd-analyze", "security", "--offline=true", "--no-pager",
			"--root="+root, fmt.Sprintf("--threshold=%d", tenthsOfExposure), installed(name)))
		if err != nil {
			t.Errorf("security of %s: %v\n%s", name, err, out)
		}
	}
	if out, err := output(t, exec.CommandContext(bounded(t), "systemd-analyze", "verify", "--root="+root, "--man=no", gatewaySocket)); err != nil || out != "" {
		t.Errorf("verify %s: %v\n%s", gatewaySocket, err, out)
	}
	wrong := filepath.Join(root, "etc/systemd/system/tidemark-wrong.service")
	if err := os.WriteFile(wrong, []byte("[Service]\nExecStart=/usr/local/bin/tidemark\nProtectSytem=strict\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if out, _ := output(t, exec.CommandContext(bounded(t), "systemd-analyze", "verify", "--root="+root, "--man=no", "tidemark-wrong.service")); !strings.Contains(out, "ProtectSytem") {
		t.Errorf("a misspelt setting is not noticed: %q", out)
	}
}

// TestSiteUnitServes runs what the unit of a whole site runs, with its folder and ports
// moved, and hears it tell systemd that it is ready.
func TestSiteUnitServes(t *testing.T) {
	u := units(t)["tidemark-site@.service"]
	words, err := u.Command(map[string]string{"i": "east"}, map[string]string{
		"TIDEMARK_FLAGS": "--nats-listen 127.0.0.1:0 --nbd 127.0.0.1:0 --http 127.0.0.1:0",
	})
	if err != nil {
		t.Fatal(err)
	}
	site := startUnit(t, u, t.TempDir(), append([]string{program(t)}, words[1:]...), func() {})
	if got := valueOf(site.awaitReady(t), "site"); got != "east" {
		t.Errorf("the site is %q", got)
	}
	site.stop(t)
}

// TestGatewayUnitsServe has systemd's own tool hold the socket and start the gateway for the first client, which gets
// the start of the handshake although no site answers. Only the members of a group that the package creates may be that
// client.
func TestGatewayUnitsServe(t *testing.T) {
	socket, err := deploy.ReadUnit(unitFolder, gatewaySocket)
	if err != nil {
		t.Fatal(err)
	}
	users, err := os.ReadFile("systemd/tidemark.sysusers")
	group, mode := socket.Get("Socket", "SocketGroup"), socket.Get("Socket", "SocketMode")
	if err != nil || mode != "0660" || !strings.Contains(string(users), "\ng "+group+" ") {
		t.Errorf("the socket has mode %q and group %q, and the users are (%v):\n%s", mode, group, err, users)
	}
	if _, err := exec.LookPath("systemd-socket-activate"); err != nil {
		tier.Missing(t, "systemd-socket-activate is missing")
	}
	u, dir := units(t)["tidemark-gateway.service"], t.TempDir()
	path := filepath.Join(dir, "nbd")
	// The site is a port of the test's, which never answers.
	site, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = site.Close() }() // ends the test
	words := append([]string{
		"systemd-socket-activate", "--listen", path, "--setenv=NOTIFY_SOCKET", "--setenv=TIDEMARK_NATS_URL=nats://" + site.Addr().String(), program(t),
	}, command(t, u)[1:]...)
	gateway := startUnit(t, u, dir, words, func() {
		var client net.Conn
		sitetest.Eventually(t, "the socket is held", func() bool {
			client, err = net.Dial("unix", path)
			return err == nil
		})
		defer func() { _ = client.Close() }()               // nothing was written
		_ = client.SetDeadline(time.Now().Add(testTimeout)) // or the read fails
		magic := make([]byte, 8)
		if _, err := io.ReadFull(client, magic); err != nil || string(magic) != "NBDMAGIC" {
			t.Errorf("the first client hears %q, %v", magic, err)
		}
	})
	gateway.stop(t)
	if _, err := os.Stat(path); err != nil {
		t.Errorf("the gateway has removed systemd's socket: %v", err)
	}
}

// startUnit runs a unit's words with /var/lib moved to dir, does what activates it, and hears it tell systemd that it is ready.
func startUnit(t *testing.T, u deploy.Unit, dir string, words []string, activate func()) *run {
	t.Helper()
	for i := range words {
		words[i] = strings.Replace(words[i], "/var/lib/", dir+"/", 1)
	}
	manager, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: filepath.Join(dir, "notify"), Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = manager.Close() }() // ends the test
	cmd := exec.Command(words[0], words[1:]...)
	cmd.Env = []string{"NOTIFY_SOCKET=" + filepath.Join(dir, "notify")}
	r := start(t, cmd)
	activate()
	if u.Get("Service", "Type") == "notify" {
		heard := make([]byte, 64)
		if err := manager.SetReadDeadline(time.Now().Add(testTimeout)); err != nil {
			t.Fatal(err)
		}
		if n, err := manager.Read(heard); err != nil || string(heard[:n]) != "READY=1" {
			t.Errorf("systemd hears %q, %v", heard[:n], err)
		}
	}
	return r
}

// A node of a cluster is left out: it waits for the others, and would keep all of its host's guests from starting.
func TestAutostartFindsGatewayAndSite(t *testing.T) {
	for _, name := range []string{"tidemark-gateway.service", "tidemark-site@.service"} {
		if !slices.Contains(units(t)[name].All("Unit", "Before"), "libvirtd.service virtqemud.service") {
			t.Errorf("%s may start after libvirt", name)
		}
		if after := strings.Fields(strings.Join(units(t)[name].All("Unit", "After"), " ")); slices.Contains(after, "network-online.target") {
			t.Errorf("%s makes libvirt wait for a network", name)
		}
	}
}

// .ci/systemd shows the wait under a live systemd.
func TestSiteWaitsForTheNetworkUnlessItsHostHasProtectedGuests(t *testing.T) {
	const waits = "start network-online.target\n"
	for _, c := range []struct{ domain, online, want string }{
		{"", "false", waits},
		{"<domain/>", "false", waits},
		{"<domain/>", "true", ""},
		{`<domain><metadata><guest xmlns="urn:tidemark:guest:1"/></metadata></domain>`, "false", ""},
	} {
		folder := t.TempDir()
		if c.domain != "" {
			if err := os.WriteFile(filepath.Join(folder, "web.xml"), []byte(c.domain), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		standIns := strings.NewReplacer("-+/bin/sh", "sh", "/etc/libvirt/qemu", folder, "timeout 300 systemctl", "echo", "systemctl", c.online)
		script := standIns.Replace(units(t)["tidemark-site@.service"].Get("Service", "ExecStartPre"))
		if out, err := exec.CommandContext(t.Context(), "sh", "-c", script).CombinedOutput(); err != nil || string(out) != c.want {
			t.Errorf("%+v: got %q, %v", c, out, err)
		}
	}
}

func TestWatcherOutlastsTheGuestsAtAShutdown(t *testing.T) {
	u, err := deploy.ReadUnit(unitFolder, "tidemark-guest-watch.service")
	if err != nil {
		t.Fatal(err)
	}
	if before := u.All("Unit", "Before"); !slices.Contains(before, "libvirt-guests.service") {
		t.Errorf("the watcher is ordered only before %q", before)
	}
	delay, err := deploy.ReadUnit(unitFolder, u.Get("Unit", "Wants"))
	if err != nil {
		t.Fatal(err)
	}
	if after := strings.Fields(delay.Get("Unit", "After")); !slices.Contains(after, "libvirt-guests.service") {
		t.Errorf("%s is ordered only after %q", delay.Name, after)
	}
	_, line, _ := strings.Cut(strings.TrimSuffix(delay.Get("Service", "ExecStop"), "'"), "/usr/local/bin/tidemark ")
	if err := accepts(t, strings.Fields(line)...); err != nil {
		t.Error(err)
	}
}

// The watcher need not be enabled.
func TestGatewayStartsTheWatcher(t *testing.T) {
	const name = "tidemark-guest-watch.service"
	if wants := units(t)["tidemark-gateway.service"].All("Unit", "Wants"); !strings.Contains(strings.Join(wants, " "), name) {
		t.Errorf("the gateway wants only %q", wants)
	}
	u, err := deploy.ReadUnit(unitFolder, name)
	if err != nil {
		t.Fatal(err)
	}
	if err := accepts(t, command(t, u)[1:]...); err != nil {
		t.Error(err)
	}
}
