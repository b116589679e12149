package cli

import (
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tidemark/cmd/tidemark/internal/contexts"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
)

// startGateway runs a gateway inside the test. It returns the fields of its ready line, and its log.
func startGateway(t *testing.T, args ...string) (map[string][]string, *sitetest.Log) {
	t.Helper()
	t.Setenv("GOMAXPROCS", "keep") // or the gateway halves those of the whole test
	out, log, ended := sitetest.NewLog(t, "ready"), sitetest.NewLog(t, "gateway"), make(chan int, 1)
	c := &cli{In: strings.NewReader(""), Out: out, Messages: log, timeouts: testTimeouts(t)}
	go func() { ended <- c.runLine(t.Context(), append([]string{"gateway"}, args...)) }()
	t.Cleanup(func() {
		if code := <-ended; code != 0 {
			t.Errorf("the gateway ended with %d: %s", code, log)
		}
	})
	sitetest.Eventually(t, "the gateway is ready", func() bool { return out.String() != "" || len(ended) > 0 })
	values := map[string][]string{}
	for field := range strings.FieldsSeq(out.String()) {
		key, value, _ := strings.Cut(field, "=")
		values[key] = append(values[key], value)
	}
	return values, log
}

// storeContexts gives the test a store of its own, with a context for each name and URL.
func storeContexts(t *testing.T, urls map[string]string) contexts.Store {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	for name, url := range urls {
		if err := contexts.UserStore().Add(contexts.Draft{Name: name, URLs: []string{url}, Role: name}, false); err != nil {
			t.Fatal(err)
		}
	}
	return contexts.UserStore()
}

func TestGatewayChoosesItsSitesFromOneSource(t *testing.T) {
	url := func() string { return "nats://" + sitetest.FreeAddress(t) }
	east, west, other := url(), url(), url()
	if err := storeContexts(t, map[string]string{"east": east, "west": west}).Select("west"); err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct{ flags, file, variable, want string }{
		"the selected context":     {want: west},
		"a named one":              {variable: "TIDEMARK_CONTEXT=east", want: east},
		"the shared variable":      {variable: "TIDEMARK_NATS_URL=" + other, want: other},
		"flags over that variable": {flags: "--context east --context west", variable: "TIDEMARK_NATS_URL=" + other, want: east + " " + west},
		"a file over it":           {file: "context: [east, west]", variable: "TIDEMARK_NATS_URL=" + other, want: east + " " + west},
		"a URL over a file":        {flags: "--nats-url " + other, file: "context: [east, west]", want: other},
		"contexts over a file":     {variable: "TIDEMARK_GATEWAY_CONTEXT=west,east", file: "nats-url: " + other + "\ncreds: missing", want: west + " " + east},
		"not serve's variables":    {variable: "TIDEMARK_CONFIG=missing.yaml", want: west},
	} {
		t.Run(name, func(t *testing.T) {
			args := append(strings.Fields(c.flags), "--data", t.TempDir(), "--nbd", "127.0.0.1:0")
			if c.file != "" {
				args = append(args, "--config", configFile(t, "g.yaml", c.file))
			}
			if name, value, ok := strings.Cut(c.variable, "="); ok {
				t.Setenv(name, value)
			}
			if ready, _ := startGateway(t, args...); strings.Join(ready["nats"], " ") != c.want || ready["http"] != nil {
				t.Errorf("ready with %v, want %s", ready, c.want)
			}
		})
	}
}

func TestConfigUnderstandsAGatewaysFile(t *testing.T) {
	storeContexts(t, map[string]string{"east": "nats://127.0.0.1:1", "monitor": "nats://127.0.0.1:2"})
	for _, c := range []struct {
		name, text, flags string
		code              int
		want              string
	}{
		{"c.yaml", "data: d\ncontext: east", "", 0, "is valid for gateway"},
		{"c.toml", "data = 'd'\nnats_url = ['nats://127.0.0.1:1', 'nats://127.0.0.1:2']", "", 0, "is valid for gateway"},
		{"gateway.yaml", "http: 127.0.0.1:10809", "--data d", 0, "is valid for gateway"},
		{"c.yaml", "data: d", "--gateway", 0, "is valid for gateway"},
		{"gateway.yaml", "data: d", "--gateway=false", 0, "is valid\n"},
		{"c.yaml", "data: d\nsite: east\nname: n1", "", 2, `c.yaml:3: unknown key "name"`},
		{"c.yaml", "data: d\ncache: none\npatiense: 1m", "", 2, `did you mean "patience"`},
		{"c.yaml", "data: d\ncache: none", "--site east", 2, "--site is not a flag of gateway"},
		{"c.yaml", "data: d\ncache: fast", "", 2, "c.yaml:2: --cache"},
		{"c.yaml", "data: d\nname: ${HOSTNAME}", "", 2, "c.yaml:2: --name: ${HOSTNAME} is not expanded"},
		{"c.yaml", "data: d\ncontext: west", "", 2, "c.yaml:2: --context: there is no context west"},
		{"c.yaml", "data: d\ncontext: [east, east]", "", 2, "given twice"},
		{"c.yaml", "data: d\ncontext: monitor", "", 2, "a monitor's key"},
		{"c.yaml", "data: d\ncontext: east\nnats-url: nats://127.0.0.1:1", "", 2, "but not both"},
		{"c.yaml", "data: d\nnats-ca: [a, b]", "", 2, "c.yaml:2: 2 --nats-ca for 1 --nats-url"},
		{"gateway.yaml", "data: d\ncreds: missing", "", 2, "gateway.yaml:2: --creds: "},
		{"gateway.yaml", "data: d\nhttp: 0.0.0.0:8081", "", 2, "gateway.yaml:2: --http 0.0.0.0:8081 can be reached from other hosts"},
		{"gateway.yaml", "data: d\nhttp-name: a", "", 2, "--http-name would be ignored"},
		{"gateway.yaml", "data: d\nhttp: 127.0.0.1:9\nnbd: localhost:9", "", 2, "both listen on"},
	} {
		code, out, messages := tidemark(t, "", append([]string{"config", "check", configFile(t, c.name, c.text)}, strings.Fields(c.flags)...)...)
		if code != c.code || !strings.Contains(out+messages, c.want) {
			t.Errorf("%q: exit code %d: %s%s", c.text, code, out, messages)
		}
	}
	t.Setenv("TIDEMARK_GATEWAY_PATIENCE", "1m")
	shown := shownConfig(t, configFile(t, "c.yaml", "nats-url: ['nats://u:secret@a', 'nats://b']"), "--log-level", "warn")
	for key, want := range map[string]string{"nats-url": "[nats://u:xxxxx@a nats://b] file", "patience": "1m0s environment", "log-level": "warn flag", "site": ""} {
		if shown[key] != want {
			t.Errorf("%s is %q, want %q", key, shown[key], want)
		}
	}
}

func TestGatewayReportsASiteThatRefusesItsKey(t *testing.T) {
	tier.Medium(t)
	eastData, westData := t.TempDir(), t.TempDir()
	east := startServe(t, "--data", eastData, "--site", "east", "--auth").values["nats"]
	west := startServe(t, "--data", westData, "--site", "west", "--auth").values["nats"]
	const token = "0123456789abcdef"
	westKey := filepath.Join(t.TempDir(), "west.nk")
	useKeyOf := func(data string) {
		seed, err := os.ReadFile(filepath.Join(data, "gateway.nk"))
		if err != nil || os.WriteFile(westKey, seed, 0o600) != nil {
			t.Fatal("the key is not copied:", err)
		}
	}
	useKeyOf(eastData)
	data := t.TempDir()
	ready, log := startGateway(t, "--data", data, "--nbd", "127.0.0.1:0", "--http", "127.0.0.1:0", "--http-token-file", configFile(t, "token", token),
		"--nats-url", east, "--creds", filepath.Join(eastData, "gateway.nk"), "--nats-url", west, "--creds", westKey)
	address := ready["http"][0]
	metrics := func(user string) string {
		resp, err := http.Get("http://" + user + address + "/metrics")
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		text, _ := io.ReadAll(resp.Body)
		return string(text)
	}
	await := func(state string) {
		t.Helper()
		sitetest.Eventually(t, "west is "+state, func() bool {
			return strings.Contains(metrics("u:"+token+"@"), `tidemark_gateway_site_state{state="`+state+`",url="`+west+`"} 1`)
		})
	}
	await("key_refused")
	if err := os.MkdirAll(filepath.Join(data, "refused", "log"), 0o700); err != nil || !strings.Contains(metrics("u:"+token+"@"), "tidemark_gateway_refused_logs 1") {
		t.Errorf("a refused front log is not counted: %v", err)
	}
	if code, out, _ := tidemark(t, "", "health", "--http", address); code != 5 || !strings.Contains(out, "site 2 refuses the gateway's key") {
		t.Errorf("health: exit code %d: %s", code, out)
	}
	if code, out, _ := tidemark(t, "", "health", "--http", address, "--live"); code != 0 {
		t.Errorf("health --live: exit code %d: %s", code, out)
	}
	if text := log.String(); strings.Count(text, "a site refuses the key") != 1 || !strings.Contains(text, west) {
		t.Errorf("the log: %s", text)
	}
	if text := metrics(""); !strings.Contains(text, "token is missing") {
		t.Errorf("without the token: %.80s", text)
	}
	useKeyOf(westData)
	await("connected")
	if code, out, _ := tidemark(t, "", "health", "--http", address); code != 0 {
		t.Errorf("health: exit code %d: %s", code, out)
	}
}
