package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	library "tidemark/client"
	"tidemark/cmd/tidemark/internal/contexts"
	"tidemark/internal/auth/invite"
	"tidemark/internal/auth/keys"
	"tidemark/internal/base/prose"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/overview"
	"tidemark/services/replayer"
)

// expect runs a command inside the test, and demands its exit code and a pattern in what it prints.
func expect(t *testing.T, in, command string, code int, pattern string) string {
	t.Helper()
	got, out, messages := tidemark(t, in, strings.Fields(command)...)
	if got != code || !regexp.MustCompile("(?m)"+pattern).MatchString(out+messages) {
		t.Fatalf("%s: exit code %d, want %d and %q:\n%s%s", command, got, code, pattern, out, messages)
	}
	return out + messages
}

// The addresses refuse connections, so each error shows where the command went.
func TestWhichSiteACommandReaches(t *testing.T) {
	home := t.TempDir()
	t.Setenv("XDG_CONFIG_HOME", home)
	for _, name := range []string{"TIDEMARK_NATS_URL", "TIDEMARK_CREDS", "TIDEMARK_NATS_CA"} {
		t.Setenv(name, "")
	}
	key, _ := keys.New()
	seed, _ := key.Seed()
	token, err := invite.Token{
		Site: "east", UUID: "0123456789abcdef", Role: "operator", Name: "operator-1", URLs: []string{"nats://127.0.0.1:1", "nats://127.0.0.2:1"}, Seed: invite.Secret(seed),
	}.Encode()
	if err != nil {
		t.Fatal(err)
	}
	said := expect(t, "\ufeff"+token+"\r\n", "context add east --token-file -", 0, "operator at site east")
	said += expect(t, token, "context add east --token-file -", 4, "--force")
	said += expect(t, token[:len(token)-20], "context add cut --token-file -", 2, "")
	said += expect(t, "", "context add west --token-file "+token, 2, "not the token itself")
	said += expect(t, "", "context add west --nats-url nats://u:s3cret@127.0.0.1:2", 0, "could not be asked")
	said += expect(t, "", "context list", 0, `^east +no +east +operator +nats://127.0.0.1:1,nats://127.0.0.2:1\nwest +no`)
	said += expect(t, "", "context list -o json", 0, `"selected": false`)
	if strings.Contains(said, "s3cret") || strings.Contains(said, seed) || strings.Contains(said, token[20:60]) {
		t.Errorf("a secret is shown: %s", said)
	}
	for line, want := range map[string]string{"context use ": "east west :4", "status --context w": "west :4", "gateway --context e": "east :4"} {
		if got := completed(t, line); got != want {
			t.Errorf("%s completes to %q", line, got)
		}
	}

	unselected := &cli{} // no command runs: the default address may be that of a real site
	newRoot(unselected)
	if got := unselected.clientConfig().Unselected; !strings.Contains(got, "no context is selected (stored: east, west)") {
		t.Errorf("without a selected context: %q", got)
	}
	expect(t, "", "context use north", 3, "no context north")
	expect(t, "", "context use east", 0, "selected east")
	expect(t, "", "pool list", 6, "context east: .* at nats://127.0.0.1:1,nats://127.0.0.2:1:")
	expect(t, "", "pool list --nats-url nats://127.0.0.1:3", 6, "^tidemark: no NATS server answers at nats://127.0.0.1:3:")
	expect(t, "", "pool list --context west --creds x", 2, "give one of them")
	expect(t, "", "pool list --context=", 2, "context name")
	t.Setenv(contexts.Variable, "west")
	expect(t, "", "pool list", 6, "context west")
	t.Setenv("TIDEMARK_NATS_URL", "nats://127.0.0.1:3")
	expect(t, "", "pool list", 6, "^tidemark: no NATS server answers at nats://127.0.0.1:3:")
	t.Setenv("TIDEMARK_NATS_URL", "@missing")
	expect(t, "", "--context east pool list", 6, "context east")
	t.Setenv("TIDEMARK_NATS_URL", "")
	t.Setenv(contexts.Variable, "")

	if err := os.RemoveAll(filepath.Join(home, "tidemark/context/east")); err != nil {
		t.Fatal(err)
	}
	expect(t, "", "pool list", 3, "the selected context east is missing")
	expect(t, "", "context list", 0, "the selected context east is missing")
	expect(t, "", "version", 0, "")
	expect(t, "", "config show", 0, "")
	expect(t, "", "serve --context west --data "+home, 2, "neither --context")
	expect(t, "", "context use west", 0, "")
	expect(t, "", "context remove west", 0, "no context is selected now")
	expect(t, "", "context use --none -o json", 0, `"selected": ""`)
	expect(t, "", "context list -o json", 0, `^\[\]$`)

	t.Setenv("XDG_CONFIG_HOME", "")
	t.Setenv("HOME", "")
	expect(t, "", "version", 0, "")
	expect(t, token, "context add east --token-file -", 2, "set HOME")
}

func TestAFlagReplacesTheWholeContext(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	t.Setenv("TIDEMARK_CREDS", "")
	t.Setenv("TIDEMARK_NATS_CA", "")
	store := contexts.UserStore()
	east := contexts.Draft{Name: "east", URLs: []string{"tls://127.0.0.1:1"}, Seed: "key", Authority: "authority"}
	if err := errors.Join(store.Add(east, false), store.Select("east")); err != nil {
		t.Fatal(err)
	}
	for _, flag := range connectionFlags() {
		c := &cli{}
		if err := newRoot(c).ParseFlags([]string{"--" + flag, "x"}); err != nil {
			t.Fatal(err)
		}
		if cfg := c.clientConfig(); cfg.URL == east.URL() || len(cfg.Creds) > 1 || len(cfg.CA) > 1 {
			t.Errorf("with --%s: %+v", flag, cfg)
		}
	}
}

// shellUser types commands into a shell, and has a configuration folder of its own.
type shellUser struct {
	t    *testing.T
	home string
}

// run runs a line in a new folder, so that it cannot depend on where it was printed.
func (u shellUser) run(line string) (code int, out, messages string) {
	var o, m bytes.Buffer
	cmd := exec.CommandContext(u.t.Context(), "sh", "-c", line)
	cmd.Dir, cmd.Stdout, cmd.Stderr = u.t.TempDir(), &o, &m
	cmd.Env = append(os.Environ(), "XDG_CONFIG_HOME="+u.home, "TIDEMARK_NATS_URL=", "TIDEMARK_CREDS=", "TIDEMARK_NATS_CA=")
	_ = cmd.Run() // the exit code tells
	return cmd.ProcessState.ExitCode(), o.String(), m.String()
}

func (u shellUser) must(line string) string {
	u.t.Helper()
	code, out, messages := u.run(line)
	if code != 0 {
		u.t.Fatalf("%s: exit code %d: %s%s", line, code, out, messages)
	}
	return out
}

// await repeats a line until it prints a pattern, and returns the pattern's last group.
func (u shellUser) await(line, pattern string) string {
	u.t.Helper()
	tick := time.NewTicker(100 * time.Millisecond)
	defer tick.Stop()
	for deadline := time.Now().Add(testTimeout); ; <-tick.C {
		_, out, messages := u.run(line)
		if m := regexp.MustCompile("(?m)" + pattern).FindStringSubmatch(out); m != nil {
			return m[len(m)-1]
		}
		if time.Now().After(deadline) {
			u.t.Fatalf("%s does not print %q:\n%s%s", line, pattern, out, messages)
		}
	}
}

// startSecure starts a site with keys and TLS, and stores a context of it for each user.
func startSecure(t *testing.T, name string, users ...shellUser) *serving {
	s := startServe(t, "--data", t.TempDir(), "--site", name, "--node", "n1", "--listen", "127.0.0.2:0")
	token := filepath.Join(t.TempDir(), "token")
	users[0].must("tidemark access invite operator --out " + token + " --nats-url " + s.values["nats"])
	for _, u := range users {
		u.must("tidemark context add at-" + name + " --token-file " + token)
	}
	return s
}

func TestPrintedCommandsWorkWithKeysAndTLS(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.SetTimeouts(t, func(to *replayer.Timeouts) { to.Stall = 4 * time.Second })
	user := func() shellUser { return shellUser{t, filepath.Join(t.TempDir(), "it's mine")} }
	both, atEast, atWest := user(), user(), user()
	east := startSecure(t, "east", both, atEast)
	startSecure(t, "west", both, atWest)
	// At the site's own host there is a key to export without any context.
	var exported map[string]string
	err := json.Unmarshal([]byte(both.must("tidemark context export --nats --nats-url "+east.values["nats"]+` >&2 && cat "$XDG_CONFIG_HOME/nats/context/tidemark.json"`)), &exported)
	if err != nil {
		t.Fatal(err)
	}
	both.must("tidemark pool list " + prose.Words("--nats-url", exported["url"], "--creds", exported["nkey"], "--nats-ca", exported["ca"]))
	atEast.must("tidemark context use at-east && tidemark pool create vms")
	atWest.must("tidemark context use at-west && tidemark pool create vms")
	both.must("tidemark --context at-east mirror peer create-token vms | tidemark --context at-west mirror peer import-token vms")
	for _, dir := range []string{"vms/a", "vms/b", "vms/c"} {
		atEast.must("tidemark image create " + dir + "/disk --size 1MiB")
		atWest.must("tidemark mirror add " + dir)
		atWest.await("tidemark mirror status "+dir, `replica +east +replaying +\S+ +0 `)
	}
	// From here on, a command that names no site would go to the wrong one.
	both.must("tidemark context use at-west")
	flagsOf := func(name string) string {
		return `cd "$XDG_CONFIG_HOME/tidemark/context/` + name + `" && tidemark --creds key.nk --nats-ca ca.pem --nats-url `
	}
	var stored []shownContext
	if err := json.Unmarshal([]byte(both.must("tidemark context list -o json")), &stored); err != nil {
		t.Fatal(err)
	}

	abandonClient(t, stored[0], "vms/c")
	eastByFlags := flagsOf("at-east") + stored[0].URLs[0]
	both.await(eastByFlags+" client list vms/c", "delayed")
	both.await("tidemark --context at-east status --all", `tidemark --context at-east client clear vms/c \w+$`)
	both.must(both.await(eastByFlags+" status", `^ +(tidemark --nats-url tls://\S+ --creds '/.* --nats-ca '/.* client clear vms/c \w+)$`))

	split := func(dir string) {
		atWest.must("tidemark mirror promote --force " + dir + " && tidemark image meta set " + dir + "/disk by 'tidemark status'")
		atEast.must("tidemark image meta set " + dir + "/disk by east")
	}
	split("vms/a")
	both.await("tidemark --context at-east mirror status vms/a -o json", `"tidemark --context at-east mirror resync --keep west `)
	both.must(both.await("tidemark --context at-east mirror status vms/a", `^tidemark --context at-west .* # keeps the history of east$`))
	atWest.await("tidemark mirror status vms/a", `replica +east +replaying +\S+ +0 `)

	split("vms/b")
	atWest.await("tidemark image meta get vms/b/disk by", `^tidemark status$`)
	line := atEast.await("tidemark mirror status vms/b 2>&1", `^tidemark --only-at west mirror resync .* # keeps the history of east$`)
	atEast.await("tidemark mirror status vms/b 2>&1", `^run each command with --only-at at the site that it names \(west\)`)
	if code, _, messages := atEast.run(line); code != 5 || !strings.Contains(messages, "this is site east, and the command is for site west") {
		t.Fatalf("at the wrong site: exit code %d: %s", code, messages)
	}
	atWest.must(line)
	atWest.await("tidemark mirror status vms/b", `replica +east +replaying +\S+ +0 `)

	east.stop(t)
	both.must("tidemark context use at-east")
	both.must(both.await(flagsOf("at-west")+stored[1].URLs[0]+" status --all", `gone for good: (tidemark .* failover --force vms)$`))
	atWest.await("tidemark mirror status vms/c", `^vms/c +primary +west`)
}

// A script may run the commands of a status with one key for all sites.
func TestPrintedCommandsWorkWithASharedKey(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	u, data := shellUser{t, t.TempDir()}, t.TempDir()
	key := filepath.Join(data, "east", "operator.nk")
	serve := func(site string) string {
		s := startServe(t, "--data", filepath.Join(data, site), "--site", site, "--auth")
		return "export " + prose.Words("TIDEMARK_CREDS="+key, "TIDEMARK_NATS_URL="+s.values["nats"]) + "; "
	}
	east := serve("east")
	u.must("mkdir " + prose.Words(filepath.Join(data, "west")) + " && cp -p " + prose.Words(key, filepath.Join(data, "west")))
	west := serve("west")
	u.must(east + "tidemark pool create vms && tidemark image create vms/a/disk --size 1MiB")
	u.must("(" + east + "tidemark mirror peer create-token vms) | (" + west + "tidemark pool create vms && tidemark mirror peer import-token vms)")
	u.must(west + "tidemark mirror add vms/a")
	u.await(west+"tidemark mirror status vms/a", `replica +east +replaying +\S+ +0 `)
	u.must(west + "tidemark mirror promote --force vms/a && tidemark image meta set vms/a/disk by west")
	u.must(east + "tidemark image meta set vms/a/disk by east")

	u.must(east + u.await(east+"tidemark status -o json", `^ +"(tidemark .* # keeps the history of east)"`))
	u.await(west+"tidemark image meta get vms/a/disk by", `^east$`)
}

// The password is not printed, so the address has to come from the variable.
func TestPrintedCommandsWorkWithAPassword(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	u := shellUser{t, t.TempDir()}
	url := strings.Replace(startOutside(t, false, &server.User{Username: "ann", Password: "s3cret"}).ClientURL(), "//", "//ann:s3cret@", 1)
	startServe(t, "--data", t.TempDir(), "--site", "east", "--nats-url", url, "--durability", "relaxed")
	export := "export TIDEMARK_NATS_URL=" + url + "; "
	u.must(export + "tidemark pool create vms && tidemark image create vms/a/disk --size 1MiB")
	for _, start := range []string{export + "tidemark", "tidemark --nats-url " + url} {
		line := u.await(start+" client evict vms/a nobody 2>&1", "see `(tidemark .*)`")
		if strings.Contains(line, "s3cret") || !strings.Contains(line, "east") {
			t.Errorf("%s advises %s", start, line)
		}
		u.must(export + "line=" + prose.Words(line) + "; $line")
	}
}

func TestAPeerWithItsOwnAuthorityIsNotNamedByItsAddress(t *testing.T) {
	for own, want := range map[bool]string{false: "", true: "--only-at west"} {
		west := api.Peer{Peer: "beef", Site: "west", URL: "tls://127.0.0.1:1", OwnAuthority: own}
		known := knownSites{here: overview.Map{Peers: []overview.PoolPeer{{Pool: "vms", Peer: west}}}}
		if got, _ := known.flagsFor(hints.Place{URL: west.URL}); got != want {
			t.Errorf("own authority %t: the flags are %q, want %q", own, got, want)
		}
	}
}

// abandonClient writes to a directory's image with a client that then leaves without a word.
func abandonClient(t *testing.T, at shownContext, dir string) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	c, err := library.Open(library.Config{Data: t.TempDir(), Sites: []library.Site{{URL: at.URLs[0], Creds: at.Creds, CA: at.CA}}})
	must(err)
	d, err := c.Directory(t.Context(), dir)
	must(err)
	image, err := d.Open(t.Context(), "disk")
	must(err)
	must(image.Write(t.Context(), []byte("some"), 0))
	must(image.Flush(t.Context()))
	over, cancel := context.WithCancel(t.Context())
	cancel()
	_ = c.Close(over) // it says that it could not wait
}
