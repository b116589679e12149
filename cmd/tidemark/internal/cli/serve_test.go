package cli

import (
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/nbd/nbdclient"
)

func TestServeKeepsWhatItHasAcknowledged(t *testing.T) {
	t.Parallel()
	data := t.TempDir()
	s := startServe(t, "--data", data, "--site", "a site", "--node", "n1")
	if s.values["nbd"] != "unix:"+s.socket || s.values["nats"] == "" || s.values["http"] == "" {
		t.Errorf("the ready line says %v", s.values)
	}
	for path, want := range map[string]string{
		"/healthz": "nats: ok", "/readyz": "journal: ok", "/": "Site a site", "/metrics": "process_start_time_seconds",
	} {
		if body := fetch(t, "http://"+s.values["http"]+path); !strings.Contains(body, want) {
			t.Errorf("%s does not say %q: %s", path, want, body)
		}
	}
	at := []string{"--nats-url", s.values["nats"]}
	for _, command := range []string{"pool create vms", "image create vms/disk --size 1MiB"} {
		if code, _, messages := tidemark(t, "", append(strings.Fields(command), at...)...); code != 0 {
			t.Fatalf("%s: %s", command, messages)
		}
	}
	conn, err := nbdclient.Dial(t.Context(), "unix", s.socket, "vms/disk")
	if err != nil {
		t.Fatal(err)
	}
	if err := conn.WriteAt(t.Context(), []byte("precious"), 4096, false); err != nil {
		t.Fatal(err)
	}
	// The session is still open when the process is asked to stop.
	if code := s.stop(t); code != 0 {
		t.Fatalf("serve ended with %d: %s", code, s.log)
	}
	if rest := <-s.rest; rest != "" {
		t.Errorf("serve printed more than its ready line: %q", rest)
	}

	again := startServe(t, "--data", data, "--node", "n1")
	if again.values["site"] != `"a` { // the name it was founded with, quoted
		t.Errorf("started again, it says %v", again.values)
	}
	code, out, messages := tidemark(t, "", "image", "info", "vms/disk", "-o", "json", "--nats-url", again.values["nats"])
	if code != 0 || !strings.Contains(out, `"size": 1048576`) {
		t.Fatalf("the image is gone: %s%s; the log: %s", out, messages, again.log)
	}
	conn, err = nbdclient.Dial(t.Context(), "unix", again.socket, "vms/disk")
	if err != nil {
		t.Fatal(err)
	}
	got := make([]byte, 8)
	if err := conn.ReadAt(t.Context(), got, 4096); err != nil || string(got) != "precious" {
		t.Errorf("read %q, %v", got, err)
	}
	if err := conn.Close(t.Context()); err != nil {
		t.Errorf("close: %v", err)
	}
}

func fetch(t *testing.T, url string) string {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, url, nil)
	if err != nil {
		t.Fatal(err)
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = resp.Body.Close() }()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	return string(body)
}

func TestServicesInProcessesOfTheirOwn(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	data := t.TempDir()
	// The hub stops first. Its port stays reserved, or its clients would reconnect to the site of another test.
	hub := startServe(t, "--data", data, "--site", "east", "--node", "n1", "--services", "policy", "--nats-listen", sitetest.FreeAddress(t))
	if hub.values["nbd"] != "" {
		t.Errorf("a process without images listens for NBD: %v", hub.values)
	}
	at := hub.values["nats"]
	var others []*serving
	for _, name := range []string{"notifier", "replayer", "journal"} {
		others = append(others, startServe(t, "--data", data, "--node", "n1", "--services", name, "--nats-url", at))
	}
	// The same again is refused, and so is a second server on the same store.
	second := launchServe(t, "--data", data, "--services", "journal", "--nats-url", at)
	if code := second.wait(t); code != 5 || !strings.Contains(second.log.String(), "runs journal on") {
		t.Errorf("a second journal service: %d %s", code, second.log)
	}
	third := launchServe(t, "--data", data, "--services", "journal")
	if code := third.wait(t); code != 5 || !strings.Contains(third.log.String(), "runs nats on") {
		t.Errorf("a second NATS server: %d %s", code, third.log)
	}
	for _, command := range []string{"pool create vms", "image create vms/disk --size 1MiB", "status"} {
		if code, _, messages := tidemark(t, "", append(strings.Fields(command), "--nats-url", at)...); code != 0 {
			t.Fatalf("%s: %s", command, messages)
		}
	}
	journal := others[2]
	conn, err := nbdclient.Dial(t.Context(), "unix", journal.socket, "vms/disk")
	if err != nil {
		t.Fatal(err)
	}
	// Forced unit access: the other process must sync its log for us.
	if err := conn.WriteAt(t.Context(), []byte("x"), 0, true); err != nil {
		t.Errorf("a forced write: %v", err)
	}
	if err := conn.Close(t.Context()); err != nil {
		t.Errorf("close: %v", err)
	}
	for i := range others {
		if code := others[len(others)-1-i].stop(t); code != 0 {
			t.Errorf("a service ended with %d: %s", code, others[len(others)-1-i].log)
		}
	}
	if code := hub.stop(t); code != 0 {
		t.Errorf("the first process ended with %d: %s", code, hub.log)
	}
}

// A second data folder with the name of a running node would get all that node's directories. It is refused, and
// changes nothing.
func TestNodeNameIsTaken(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	hub := startServe(t, "--data", t.TempDir(), "--site", "east", "--node", "n1")
	at := hub.values["nats"]
	other := t.TempDir()
	for _, services := range []string{"journal,replayer", "replayer"} {
		s := launchServe(t, "--data", other, "--node", "n1", "--services", services, "--nats-url", at)
		if code := s.wait(t); code != 5 || !strings.Contains(s.log.String(), `node "n1" of this site runs with another data folder: choose another name with --node`) {
			t.Errorf("%s of the same name: %d %s", services, code, s.log)
		}
	}
	second := startServe(t, "--data", other, "--node", "n2", "--services", "journal,replayer", "--nats-url", at)
	if code := second.stop(t); code != 0 {
		t.Errorf("by another name: %d %s", code, second.log)
	}
	// The first node was not disturbed.
	if code, _, messages := tidemark(t, "", "pool", "create", "vms", "--nats-url", at); code != 0 {
		t.Errorf("the site does not go on: %s", messages)
	}
	wrong := launchServe(t, "--data", t.TempDir(), "--site", "west", "--node", "n3", "--services", "journal", "--nats-url", at)
	if code := wrong.wait(t); code != 2 || !strings.Contains(wrong.log.String(), "this site is called") {
		t.Errorf("another site's name: %d %s", code, wrong.log)
	}
}

// outsideServer runs a NATS server that is none of ours, with monitoring.
func outsideServer(t *testing.T, syncAlways bool) (url, monitor string) {
	t.Helper()
	s := startOutside(t, syncAlways)
	return s.ClientURL(), "http://" + s.MonitorAddr().String()
}

func startOutside(t *testing.T, syncAlways bool, users ...*server.User) *server.Server {
	t.Helper()
	s, err := server.NewServer(&server.Options{
		Host: "127.0.0.1", Port: server.RANDOM_PORT, HTTPHost: "127.0.0.1", HTTPPort: server.RANDOM_PORT,
		JetStream: true, StoreDir: t.TempDir(), SyncAlways: syncAlways, MaxPayload: 2 << 20, NoSigs: true, NoLog: true, Users: users,
	})
	if err != nil {
		t.Fatal(err)
	}
	s.Start()
	t.Cleanup(func() {
		s.Shutdown()
		s.WaitForShutdown()
	})
	if !s.ReadyForConnections(testTimeout) {
		t.Fatal("the NATS server does not start")
	}
	return s
}

func TestOutsideServerMustProveThatItSyncs(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	good, goodMonitor := outsideServer(t, true)
	lazy, lazyMonitor := outsideServer(t, false)
	for name, c := range map[string]struct {
		args []string
		want string
	}{
		"no proof":         {[]string{"--nats-url", good}, "name its monitoring with --nats-monitor"},
		"lazy":             {[]string{"--nats-url", lazy, "--nats-monitor", lazyMonitor}, "sync_interval: always"},
		"another's":        {[]string{"--nats-url", lazy, "--nats-monitor", goodMonitor}, "belongs to another server"},
		"unreachable":      {[]string{"--nats-url", good, "--nats-monitor", "http://127.0.0.1:1"}, "NATS monitoring at"},
		"not a monitoring": {[]string{"--nats-url", good, "--nats-monitor", goodMonitor + "/nothing"}, "404"},
		"quorum":           {[]string{"--nats-url", good, "--durability", "quorum"}, "not one of a cluster"},
	} {
		t.Run(name, func(t *testing.T) {
			s := launchServe(t, append(c.args, "--data", t.TempDir())...)
			if code := s.wait(t); code != 5 || !strings.Contains(s.log.String(), c.want) {
				t.Errorf("exit code %d: %s", code, s.log)
			}
		})
	}
	for name, args := range map[string][]string{
		"proven":  {"--nats-url", good, "--nats-monitor", goodMonitor},
		"relaxed": {"--nats-url", lazy, "--durability", "relaxed"},
	} {
		t.Run(name, func(t *testing.T) {
			s := startServe(t, append(args, "--data", t.TempDir())...)
			if code := s.stop(t); code != 0 {
				t.Errorf("exit code %d: %s", code, s.log)
			}
		})
	}
}

func TestSyncIsRefusedOnARelaxedServer(t *testing.T) {
	t.Parallel()
	hub := startServe(t, "--data", t.TempDir(), "--services", "policy", "--durability", "relaxed")
	s := launchServe(t, "--data", t.TempDir(), "--services", "journal", "--nats-url", hub.values["nats"])
	if code := s.wait(t); code != 5 || !strings.Contains(s.log.String(), "--durability relaxed") {
		t.Errorf("exit code %d: %s", code, s.log)
	}
}

func TestServeTellsOfItsFileSystem(t *testing.T) {
	t.Parallel()
	s := startServe(t, "--data", t.TempDir(), "--site", "east")
	s.stop(t)
	if log := s.log.String(); strings.Count(log, "probed the file system") != 1 || !strings.Contains(log, `"lacks":[]`) {
		t.Errorf("the log: %s", log)
	}
}

// A site whose streams or copies are not where they were does not start, says what is missing
// and changes nothing; with them back it goes on as what it was.
func TestServeMissesItsSite(t *testing.T) {
	t.Parallel()
	data, moved := t.TempDir(), filepath.Join(t.TempDir(), "aside")
	s := startServe(t, "--data", data, "--site", "east")
	at := []string{"--nats-url", s.values["nats"]}
	for _, command := range []string{"pool create vms", "image create vms/disk --size 1MiB"} {
		if code, _, messages := tidemark(t, "", append(strings.Fields(command), at...)...); code != 0 {
			t.Fatalf("%s: %s", command, messages)
		}
	}
	s.stop(t)
	streams := filepath.Join("nats", "jetstream", "TIDEMARK", "streams")
	for _, missing := range []string{"nats", filepath.Join(streams, "DIRECTORIES"), filepath.Join(streams, "POOLS"), "replicas"} {
		folder := filepath.Join(data, missing)
		if err := os.Rename(folder, moved); err != nil {
			t.Fatal(err)
		}
		refused := launchServe(t, "--data", data)
		if code := refused.wait(t); code != 5 || !strings.Contains(refused.log.String(), filepath.Base(missing)) {
			t.Errorf("%s is missing: exit code %d, %s", missing, code, refused.log)
		}
		if err := os.Rename(moved, folder); err != nil { // fails if there is something in it
			t.Fatal(err)
		}
	}
	again := startServe(t, "--data", data)
	if _, out, _ := tidemark(t, "", "image", "list", "vms", "--nats-url", again.values["nats"]); !strings.Contains(out, "vms/disk") {
		t.Errorf("the image is gone: %s", out)
	}
}

func TestBareMountPointIsRefused(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	data := filepath.Join(t.TempDir(), "data")
	first := startServe(t, "--data", data, "--site", "east")
	sitetest.Eventually(t, "the guestbook is written", func() bool {
		_, err := os.Stat(data + ".guests")
		return err == nil
	})
	first.stop(t)
	if err := errors.Join(os.RemoveAll(data), os.Mkdir(data, 0o700)); err != nil {
		t.Fatal(err)
	}
	bare := launchServe(t, "--data", data, "--site", "east")
	if code := bare.wait(t); code != 5 || !strings.Contains(bare.log.String(), "--new-site") {
		t.Errorf("exit code %d: %s", code, bare.log)
	}
	if left, err := os.ReadDir(data); err != nil || len(left) > 0 {
		t.Errorf("the mount point holds %v: %v", left, err)
	}
	startServe(t, "--data", data, "--site", "east", "--new-site").stop(t)
	startServe(t, "--data", data).stop(t)
}

// The systemd units cannot write beside the data folder, which may be on the missing volume too.
func TestBareMountPointIsRefusedUnderTheUnits(t *testing.T) {
	volume, book := t.TempDir(), filepath.Join(t.TempDir(), "guests")
	data := filepath.Join(volume, "east")
	t.Setenv("TIDEMARK_DEFAULT_GUESTBOOK", book)
	first := startServe(t, "--data", data, "--site", "east")
	sitetest.Eventually(t, "a guestbook is written", func() bool {
		_, outside := os.Stat(book)
		_, beside := os.Stat(data + ".guests")
		return outside == nil || beside == nil
	})
	first.stop(t)
	if err := errors.Join(os.RemoveAll(volume), os.MkdirAll(data, 0o700)); err != nil {
		t.Fatal(err)
	}
	bare := launchServe(t, "--data", data, "--site", "east")
	if <-bare.ready != "" {
		t.Fatal("a new site was created")
	}
	if code := bare.wait(t); code != 5 || !strings.Contains(bare.log.String(), book) {
		t.Errorf("exit code %d: %s", code, bare.log)
	}
}

// A flag that the process would ignore is a usage error, because the operator expects it to apply.
func TestIgnoredFlagsAreRefused(t *testing.T) {
	secret := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(secret, []byte("whsec_"+strings.Repeat("QUJD", 8)), 0o600); err != nil {
		t.Fatal(err)
	}
	webhook := " --webhook https://hooks.example.com/ --webhook-secret-file " + secret
	data := filepath.Join(t.TempDir(), "data")
	for _, c := range []struct{ flags, says string }{
		{"--services journal,policy" + webhook, "--webhook would be ignored: webhooks are sent by the notifier"},
		{"--webhook-secret-file " + secret, "--webhook-secret-file would be ignored: there is no --webhook"},
		{"--webhook-give-up 1h", "--webhook-give-up would be ignored"},
		{"--services policy,notifier --journal-max-bytes 1GiB", "--journal-max-bytes would be ignored"},
		{"--services replayer --journal-flush-age 1ms", "--journal-flush-age would be ignored"},
		{"--services policy --nbd-tls-cert c --nbd-tls-key k", "--nbd-tls-cert would be ignored"},
		{"--http= --http-token-file " + secret, "--http-token-file would be ignored"},
		{"--http-name east.example --http-token-file " + secret, "--http-name would be ignored"},
		{"--http-name http://east.example", "--http-name \"http://east.example\": give a host's name alone"},
		{"--nats-monitor http://127.0.0.1:8222", "--nats-monitor would be ignored"},
		{"--nats-url nats://127.0.0.1:1 --auth", "--auth would be ignored"},
		{"--nats-url nats://127.0.0.1:1 --nats-tls-cert c --nats-tls-key k", "--nats-tls-cert would be ignored"},
	} {
		code, _, messages := tidemark(t, "", append([]string{"serve", "--data", data, "-o", "json"}, strings.Fields(c.flags)...)...)
		var out struct {
			Error struct{ Code, Message string } `json:"error"`
		}
		if err := json.Unmarshal([]byte(messages), &out); err != nil || code != 2 || out.Error.Code != "usage" || !strings.HasPrefix(out.Error.Message, c.says) {
			t.Errorf("serve %s: %d %s", c.flags, code, messages)
		}
	}
	if _, err := os.Stat(data); err == nil {
		t.Error("a refused command has made its data folder")
	}
}
