package cli

import (
	"bytes"
	"log/slog"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/text/encoding/unicode"

	"tidemark/cmd/tidemark/internal/server"
	"tidemark/internal/admin"
	"tidemark/internal/auth/grants"
	"tidemark/internal/auth/keys"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/harness/sitetest/tier"
)

// TestFollowedUsers: the file has the users. The server is signalled once for each change,
// and a failed signal is repeated.
func TestFollowedUsers(t *testing.T) {
	told := make(chan os.Signal, 16)
	signal.Notify(told, syscall.SIGHUP)
	defer signal.Stop(told)
	dir := t.TempDir()
	u := &usersUpdater{site: "east", file: filepath.Join(dir, "users.conf"), pidFile: filepath.Join(dir, "pid"), log: slog.New(slog.DiscardHandler)}
	write := func(file, text string) {
		t.Helper()
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	own, guest := grants.User{Grant: grants.UserSync("east"), Key: "UOWN"}, grants.User{Grant: grants.Joining("east", "vms"), Key: "UGUEST"}
	write(u.file, "what was there")
	set := func(fails bool, users ...grants.User) {
		t.Helper()
		if err := u.SetUsers(users); err != nil != fails {
			t.Fatal(err)
		}
	}
	ok := func(want bool) {
		t.Helper()
		limit := 5 * time.Second
		if !want {
			limit = 20 * time.Millisecond // to ourselves it is sent at once
		}
		select {
		case <-told:
			if !want {
				t.Error("the server is told without need")
			}
		case <-time.After(limit):
			if want {
				t.Error("the server is not told")
			}
		}
	}
	holds := func(want bool, text string) {
		t.Helper()
		if have, err := os.ReadFile(u.file); err != nil || strings.Contains(string(have), text) != want {
			t.Errorf("the file holds %q: not %v (%v)", text, want, err)
		}
	}

	write(u.pidFile, "nobody")
	set(true, own, guest)
	holds(true, "UGUEST")
	write(u.pidFile, strconv.Itoa(os.Getpid())+"\n")
	ok(false)
	set(false, own, guest)
	ok(true)
	set(false, own, guest)
	ok(false)
	set(false, own)
	ok(true)
	holds(false, "UGUEST")
	if err := os.Remove(u.pidFile); err != nil {
		t.Fatal(err)
	}
	set(false, own, guest) // a stopped server reads it when it starts
	holds(true, "UGUEST")
}

// The monitor's key gets NATS' permission error from every kind of request, and still runs what only looks.
func TestMonitorIsDeniedAtOnce(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	data := filepath.Join(t.TempDir(), "east")
	site := startServe(t, "--data", data, "--site", "east", "--auth")
	as := func(user, command string) (int, string, string) {
		return tidemark(t, "", append(strings.Fields(command),
			"--nats-url", site.values["nats"], "--creds", filepath.Join(data, user+".nk"), "--timeout", testTimeout.String())...)
	}
	// The server lets users in only after it has read the site's log.
	for deadline := time.Now().Add(testTimeout); ; {
		code, _, messages := as("operator", "pool create vms")
		if code == 0 {
			break
		}
		if time.Now().After(deadline) || !wait.Sleep(t.Context(), admin.RetryDelay) {
			t.Fatal(messages)
		}
	}
	if code, _, messages := as("operator", "image create vms/a/disk --size 1MiB"); code != 0 {
		t.Fatal(messages)
	}
	for _, command := range []string{
		"pool create other", "image create vms/b/disk --size 1MiB", "image remove vms/a/disk", "snap create vms/a@s", "flatten vms/a/disk",
		"mirror demote vms/a", "mirror demote vms", "mirror promote --force vms/a", "mirror verify vms/a", "mirror peer create-token vms",
		"journal reset vms/a", "journal reset --local vms/a", "journal inspect vms/a", "journal export vms/a -", "journal kept vms/a",
		"events", "events --follow", "events --follow --stream POOLS --durable d", "webhook dead retry --all", "access compare --accept",
		"image import access_test.go vms/a/new", "image export vms/a/disk -",
		"client evict vms/a", "client clear vms/a", "client set vms/a --window 1s",
	} {
		began := time.Now()
		code, _, messages := as("monitor", command)
		if took := time.Since(began); code != 5 || !strings.Contains(messages, "monitor.nk has no permission") || took >= testTimeout {
			t.Errorf("%s: exit code %d after %s: %s", command, code, took, messages)
		}
	}
	for _, command := range []string{"status", "mirror status", "image list", "journal tags vms/a", "mirror peer list vms", "access compare", "client list vms/a", "df vms/a"} {
		if code, _, messages := as("monitor", command); code != 0 {
			t.Errorf("%s: exit code %d: %s", command, code, messages)
		}
	}
}

// A process whose key is that of another user says at once which one it needs.
func TestServicesNeedTheirOwnKey(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	data := t.TempDir()
	site := startServe(t, "--data", data, "--site", "west", "--node", "n1", "--auth")
	start := func(key, services string) []string {
		return []string{
			"--data", t.TempDir(), "--node", "n2", "--nats-url", site.values["nats"], "--services", services,
			"--creds", filepath.Join(data, key), "--site-key", filepath.Join(data, "site.nk"),
		}
	}
	for _, c := range []struct{ key, services, needs string }{
		{"monitor.nk", "journal,replayer", "node.nk"},
		{"operator.nk", "policy,notifier", "node.nk"},
		{"journal.nk", "journal,replayer", "node.nk"},
		{"journal.nk", "policy", "policy.nk"},
		{"policy.nk", "notifier", "notifier.nk"},
	} {
		refused := launchServe(t, start(c.key, c.services)...)
		code, said := refused.wait(t), refused.log.String()
		if code != 5 || !strings.Contains(said, c.key+" may not run") || !strings.Contains(said, c.needs) {
			t.Errorf("%s with %s: exit code %d: %s", c.services, c.key, code, said)
		}
	}
	for _, service := range append(server.AllServices(), "journal,replayer,policy,notifier") {
		key := service
		if strings.Contains(service, ",") {
			key = "node"
		}
		startServe(t, start(key+".nk", service)...).stop(t)
	}
}

// savedAs returns a text as people's programs save it.
func savedAs(t *testing.T, text string) map[string]string {
	t.Helper()
	wide, err := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String(text + "\r\n")
	if err != nil {
		t.Fatal(err)
	}
	return map[string]string{
		"as it is": text, "PowerShell's >": wide, "a byte-order mark": "\ufeff" + text + "\r\n",
		"CR alone": text + "\r", "spaces and empty lines": "\n" + text + "  \n\n",
	}
}

// TestSecretsAreReadHoweverTheyWereSaved goes over every file that a person writes or saves.
func TestSecretsAreReadHoweverTheyWereSaved(t *testing.T) {
	key, err := keys.New()
	if err != nil {
		t.Fatal(err)
	}
	seed, err := key.Seed()
	if err != nil {
		t.Fatal(err)
	}
	readers := map[string]struct {
		text string
		read func(file string) error
	}{
		"token":       {"tidemark-token", func(file string) error { return wanted(readToken(&cli{}, file))("tidemark-token") }},
		"key":         {seed, func(file string) error { _, err := keys.Load(file); return err }},
		"credentials": {seed, func(file string) error { _, err := keys.Credentials(file); return err }},
		"users":       {"journal " + key.Public(), func(file string) error { _, err := listedUsers(&cli{}, "east", file); return err }},
	}
	for what, r := range readers {
		for how, text := range savedAs(t, r.text) {
			file := filepath.Join(t.TempDir(), "saved")
			if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
			if err := r.read(file); err != nil {
				t.Errorf("%s, %s: %v", what, how, err)
			}
		}
		for cause, text := range map[string]string{"it is empty": " \r\n", "not in UTF-8": r.text + "\xfc", "NUL": r.text[:3] + "\x00"} {
			file := filepath.Join(t.TempDir(), "bad")
			if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
			if err := r.read(file); err == nil || !strings.Contains(err.Error(), cause) || !strings.Contains(err.Error(), file) || strings.Contains(err.Error(), r.text) {
				t.Errorf("%s, %q: %v", what, cause, err)
			}
		}
	}
	if _, err := readToken(&cli{In: bytes.NewBufferString("one\ntwo\n")}, "-"); fault.CodeOf(err) != fault.Usage || !strings.Contains(err.Error(), "standard input: it has 2 lines") {
		t.Errorf("two lines: %v", err)
	}
}

// wanted compares a text that was read with the one that was saved.
func wanted(got string, err error) func(want string) error {
	return func(want string) error {
		if err == nil && got != want {
			return fault.New(fault.Internal, "another text was read")
		}
		return err
	}
}
