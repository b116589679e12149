package cli

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	library "tidemark/client"
	"tidemark/internal/auth/grants"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/condition"
	"tidemark/internal/status/overview"
)

// clientSite is a site whose services are users of their own, with the image vms/db/disk. It offers no socket beside
// NATS, so all that a client says passes the server's permissions.
type clientSite struct {
	*guarded
	folder string
}

func startClientSite(t *testing.T) clientSite {
	s := clientSite{startGuarded(t, "east"), t.TempDir()}
	s.serve("east", grants.Policy)
	for user, key := range s.keys {
		seed, err := key.Seed()
		if err == nil {
			err = os.WriteFile(filepath.Join(s.folder, user+".nk"), []byte(seed), 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	s.says("pool create vms", 0, "")
	s.says("image create vms/db/disk --size 1MiB", 0, "")
	return s
}

func (s clientSite) run(command string) (code int, text string) {
	code, out, messages := tidemark(s.t, "", append(strings.Fields(command),
		"--nats-url", s.server.URL(), "--creds", filepath.Join(s.folder, "operator.nk"))...)
	return code, out + messages
}

// says runs a command, and demands its exit code and a pattern in what it prints.
func (s clientSite) says(command string, code int, pattern string) string {
	s.t.Helper()
	got, text := s.run(command)
	if got != code || !regexp.MustCompile("(?m)"+pattern).MatchString(text) {
		s.t.Fatalf("%s: exit code %d, want %d and %q:\n%s", command, got, code, pattern, text)
	}
	return text
}

// writer returns a client that comes in as a user, and has written to the image. It leaves without a word.
func (s clientSite) writer(user string) (leave func()) {
	s.t.Helper()
	ctx := s.t.Context()
	c, err := library.Open(library.Config{
		Data: filepath.Join(s.folder, "client"), Name: "host7",
		Sites: []library.Site{{URL: s.server.URL(), Creds: filepath.Join(s.folder, user+".nk")}},
	})
	must := func(err error) {
		s.t.Helper()
		if err != nil {
			s.t.Fatal(err)
		}
	}
	must(err)
	d, err := c.Directory(ctx, "vms/db")
	must(err)
	image, err := d.Open(ctx, "disk")
	must(err)
	must(image.Write(ctx, []byte("some"), 512))
	must(image.Flush(ctx))
	must(image.Read(ctx, make([]byte, 1<<20), 0))
	leave = func() {
		over, cancel := context.WithCancel(context.WithoutCancel(ctx))
		cancel()
		_ = c.Close(over) // it says that it could not wait
	}
	return leave
}

func TestClientIsListedEvictedAndCleared(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s := startClientSite(t)
	s.says("client list vms/db -o json", 0, `^\[\]$`)
	leave := s.writer("gateway")
	var known []api.KnownClient
	if err := json.Unmarshal([]byte(s.says("client list vms/db host7 -o json", 0, `"gap": null`)), &known); err != nil || len(known) != 1 {
		t.Fatal(known, err)
	}
	id := known[0].ID.String()
	s.says("client list vms/db "+strings.ToUpper(id), 0, "^"+id+` +host7 +connected +- +\d+\.\d+ +- +disk:write +0 +-$`)
	s.says("client list vms/db host8", 3, "there is no client")
	s.says("client clear vms/db host7", 5, "is connected")
	s.says("client evict vms/db", 0, "^no client is away")

	leave()
	sitetest.Eventually(t, "it is away", func() bool { _, text := s.run("client list vms/db"); return strings.Contains(text, "delayed") })
	s.says("client clear vms/db", 0, "^no client is stale or evicted")
	s.says("client evict vms/db", 0, "^evicted "+id+` \(host7\)\n.*kept in a conflict image`)
	s.says("status --all", 0, "^ATTENTION +vms/db +client evicted: "+id+".* client clear vms/db "+id)
	s.says("status -o json", 0, `"absent_clients"`)
	s.says("status --check", 0, "OK")
	s.says("client clear vms/db", 0, "^cleared "+id)
	s.says("client list vms/db -o json", 0, `^\[\]$`)

	s.says("mirror demote vms/db", 0, "")
	for _, verb := range []string{"list", "evict", "clear", "set"} {
		s.says("client "+verb+" vms/db -o json", 5, `"code":"not_primary"`)
	}
}

func TestClientSettings(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s := startClientSite(t)
	s.says("client set vms/db", 0, `reads +strict\ncommit-on-sharing +false\nwindow +15s\nkeep-for +168h0m0s\nkeep-most +1024`)
	s.says("client set vms/db --reads Lenient --commit-on-sharing --window 250ms", 0, `reads +lenient\ncommit-on-sharing +true\nwindow +250ms`)
	s.says("client set vms/db --commit-on-sharing=false --keep-for 2d --keep-most 3", 0, `lenient\ncommit-on-sharing +false\nwindow +250ms\nkeep-for +48h0m0s\nkeep-most +3`)
	for _, flags := range []string{"--reads lax", "--window 0", "--window 2h", "--keep-for -1s", "--keep-most 0", "--keep-most -1", "--commit-on-sharing=maybe"} {
		s.says("client set vms/db "+flags, 2, "")
	}
	if code, _, messages := tidemark(t, "", "client", "evict", "vms/db", " "); code != 2 {
		t.Errorf("an empty name: exit code %d: %s", code, messages)
	}
}

func TestWhatAClientDidIsShownAndImported(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s := startClientSite(t)
	defer s.writer("operator")()
	const held, written = `"notice":\{"what":"held",.*"mode":"write"\}`, `"request":\{.*"number":\d+.*"kind":"written"`
	export := filepath.Join(s.folder, "export")
	s.says("journal export vms/db "+export, 0, "")
	s.says("journal export vms/db -", 0, held+"(?s:.*)"+written)
	s.says("journal inspect vms/db --verbose -o json", 0, `"what": ?"joined"`)
	s.says("history vms/db --around now", 0, `writes in this minute: 1,`)
	s.says("dir create vms/copy", 0, "")
	s.says("journal import vms/copy "+export, 0, "^2 entries executed")
	s.says("client list vms/copy -o json", 0, `^\[\]$`)

	_, out, _ := tidemark(t, "", "__complete", "client", "evict", "--nats-url", s.server.URL(), "--creds", filepath.Join(s.folder, "monitor.nk"),
		"--timeout", testTimeout.String(), "vms/db", "h")
	if !strings.HasPrefix(out, "host7\n") {
		t.Errorf("completion offers %q", out)
	}

	files, _ := filepath.Glob(filepath.Join(s.folder, "client", "lines", "*", "1"))
	file, err := os.ReadFile(strings.Join(files, ""))
	if err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		file    string
		code    int
		pattern string
	}{
		"whole":          {string(file), 0, `^\{"kind":"client_log".*"path":"/db"(?s:.*)` + written},
		"torn":           {string(file[:len(file)-1]), 0, held},
		"damaged header": {strings.Replace(string(file), "/db", "/dc", 1), 1, "header of the front log is damaged"},
		"not begun":      {"", 1, "the input is empty"},
	} {
		if code, out, messages := tidemark(t, c.file, "decode"); code != c.code || !regexp.MustCompile(c.pattern).MatchString(out+messages) {
			t.Errorf("%s: exit code %d: %s%s", name, code, out, messages)
		}
	}
}

func TestWhatIsOnlyNotedDoesNotCountForACheck(t *testing.T) {
	var site siteStatus
	site.setAttention(overview.Merge([]overview.Warning{{Rank: condition.Noted}, {Rank: condition.Busy, What: "vms/a"}}))
	if state, v := site.check(nil); state != pluginWarning || v.Message.String() != ": vms/a: " || !strings.Contains(v.Performance, "warning=1;") {
		t.Errorf("%v, %+v", state, v)
	}
}
