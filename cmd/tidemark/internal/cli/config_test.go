package cli

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/pflag"
)

func configFile(t *testing.T, name, text string) string {
	file := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

// shownConfig returns "VALUE SOURCE" by key.
func shownConfig(t *testing.T, args ...string) map[string]string {
	t.Helper()
	_, out, messages := tidemark(t, "", append([]string{"config", "show", "-o", "json"}, args...)...)
	var all []shownSetting
	if err := json.Unmarshal([]byte(out), &all); err != nil {
		t.Fatalf("%v: %s", err, messages)
	}
	shown := map[string]string{}
	for _, s := range all {
		shown[s.Key] = fmt.Sprint(s.Value, " ", s.Source)
	}
	return shown
}

func TestConfigFileSetsEveryFlag(t *testing.T) {
	cmd, _, _ := newRoot(&cli{}).Find([]string{"serve"})
	samples := map[string]string{"bool": "true", "int": "7", "size": "3MiB", "duration": "7s", "string": "/x", "stringArray": "/x", "stringSlice": "x,y", "mode": "off"}
	settable(cmd).VisitAll(func(f *pflag.Flag) {
		if f.Name == "output" { // the test itself sets it
			return
		}
		value := samples[f.Value.Type()]
		t.Setenv("TIDEMARK_"+strings.ToUpper(strings.ReplaceAll(f.Name, "-", "_")), "")
		want := strings.TrimSuffix(shownConfig(t, "--"+f.Name+"="+value)[f.Name], "flag") + "file"
		for name, line := range map[string]string{"c.yaml": "%s: %s", "c.toml": "%s = %q"} {
			if got := shownConfig(t, configFile(t, name, fmt.Sprintf(line, f.Name, value)))[f.Name]; got != want {
				t.Errorf("%s in %s: %q, want %q", f.Name, name, got, want)
			}
		}
	})
}

func TestConfigFilesAsPeopleSaveThem(t *testing.T) {
	for name, text := range map[string]string{
		"windows.YML": "\ufeffSite: 007\r\n\r\nAUTH: Yes\r\n",
		"utf16.yaml":  "\xff\xfe" + strings.Join(strings.Split("site: 007\nauth: on", ""), "\x00") + "\x00",
		"marked.yaml": "---\nsite: 007 # a name\nauth: true\n---\n",
		"bom.toml":    "\ufeffsite = '007'\r\nauth = true",
	} {
		if got := shownConfig(t, configFile(t, name, text)); got["site"] != "007 file" || got["auth"] != "true file" {
			t.Errorf("%s: site %q, auth %q", name, got["site"], got["auth"])
		}
	}
}

func TestConfigFileNamesRepositoryFiles(t *testing.T) {
	file := configFile(t, "c.yaml", "backup-repo:\n  - a = /etc/a.toml\n  - b=b.toml\n")
	want := "[a = /etc/a.toml b=" + filepath.Join(filepath.Dir(file), "b.toml") + "] file"
	if got := shownConfig(t, file)["backup-repo"]; got != want {
		t.Errorf("%q, want %q", got, want)
	}
}

func TestURLInPlaceOfARepositoryFileKeepsItsSecret(t *testing.T) {
	file := configFile(t, "c.yaml", "data: d\nbackup-repo: r=s3://key:hidden@127.0.0.1/b\n")
	if code, _, messages := tidemark(t, "", "config", "check", file); code != 2 || !strings.Contains(messages, "not a URL") || strings.Contains(messages, "hidden") {
		t.Errorf("exit code %d: %s", code, messages)
	}
	if got := shownConfig(t, file)["backup-repo"]; got != "[r=s3://key:xxxxx@127.0.0.1/b] file" {
		t.Errorf("shown as %q", got)
	}
}

func TestConfigErrorsNameFileLineAndKey(t *testing.T) {
	for _, c := range []struct{ name, text, want string }{
		{"c.yaml", "data: d\nstie: east", `c.yaml:2: unknown key "stie" (did you mean "site"?)`},
		{"c.yaml", "config: other.yaml", `c.yaml:1: unknown key "config"`},
		{"c.yaml", "log-level: info\nlog_level: warn", "c.yaml:2: log-level: line 1 sets this key already"},
		{"c.toml", "site = 'a'\nsite = 'b'", "c.toml:2: site: line 1 sets this key already"},
		{"c.yaml", "site: [a, b]", "c.yaml:1: site: give one value"},
		{"c.yaml", "http:", "c.yaml:1: http: the value is missing"},
		{"c.yaml", "auth: maybe", `c.yaml:1: auth: "maybe": write true or false`},
		{"c.yaml", "timeout: soon", `c.yaml:1: timeout: duration "soon"`}, // although the flag overrides it
		{"c.yaml", "journal:\n  max-bytes: 1G", "c.yaml:1: journal: the file has no sections"},
		{"c.yaml", "nbd: &a [*a]", "c.yaml:1: nbd: the file has no sections"},
		{"c.toml", "\n[journal]", "c.toml:2: journal: the file has no sections"},
		{"c.toml", "data = 'd'\nsite = east", "c.toml:2: toml: "},
		{"c.yaml", "site = east", "c.yaml:1: write YAML lines"},
		{"c.yaml", "data: d\nsite: a: b", "c.yaml: yaml: line 2"},
		{"c.yaml", "data: ~/east", "c.yaml:1: data: \"~/east\": ~ and $ are not expanded"},
		{"c.yaml", "# nothing", "c.yaml: say where to keep the data"},
		{"c.yaml", "data: d\ndurability: fast", "c.yaml:2: --durability"},
		{"c.yaml", "data: d\njournal-flush-age: 1h", "c.yaml:2: --journal-flush-age: "},
		{"c.yaml", "data: d\nnbd: 0.0.0.0:10809", "c.yaml:2: --nbd 0.0.0.0:10809 can be reached from other hosts"},
		{"c.yaml", "data: d\nwebhook-give-up: 1h", "c.yaml:2: --webhook-give-up would be ignored"},
		{"c.yaml", "data: d\nhttp-token-file: missing", "c.yaml:2: --http-token-file: "},
		{"c.yaml", "data: d\nnbd-tls-cert: c\nnbd-tls-key: k", "c.yaml:2: --nbd-tls-cert: "},
		{"c.yaml", "# a\u00a0comment\ndata:\u00a0d", "c.yaml:2: replace the no-break space"},
		{"c.yaml", "data: c.yaml", "c.yaml:1: --data: "},
		{"c.yaml", "data: d\nhttp: 127.0.0.1:10809", "c.yaml:2: --http and --nbd both listen on 127.0.0.1:10809"},
		{"c.yaml", "data: d\nnbd: unix:/missing/s", "c.yaml:2: --nbd unix:/missing/s: there is no folder"},
		{"c.yaml", "data: d\nnats-url: nats://127.0.0.1:1\nnats-monitor: localhost:2", "c.yaml:3: --nats-monitor"},
		{"c.yaml", "data: d\nnats-url: nats://u:SEC,RET@127.0.0.1:1", `NATS URL "nats://u:xxxxx@127.0.0.1:1"`},
		{"c.yaml", "data: d\nnbd: [::1]:10809", "c.yaml:2: put the value in quotes"},
		{"c.yaml", "data: d\nwebhook:\n  - @hooks", "c.yaml:3: put the value in quotes"},
		{"c.conf", "data: d", "must end in .yaml, .yml or .toml"},
		{"c.yaml", strings.Repeat("#", 65<<10), "longer than 65536 bytes"},
	} {
		code, _, messages := tidemark(t, "", "config", "check", "--timeout", "1s", configFile(t, c.name, c.text))
		if code != 2 || !strings.Contains(messages, c.want) {
			t.Errorf("%.60q: exit code %d: %s", c.text, code, messages)
		}
	}
}

func TestServeRunsFromAConfigFile(t *testing.T) {
	file := configFile(t, "east.yaml", "data: d\nsite: east\nnode: overridden\n")
	t.Setenv("TIDEMARK_NODE", "n2")
	if got := startServe(t, "--config", file).values; got["site"] != "east" || got["node"] != "n2" {
		t.Errorf("ready with %v", got)
	}
	if _, err := os.Stat(filepath.Join(filepath.Dir(file), "d", "nats")); err != nil {
		t.Error(err)
	}
	if code, _, messages := tidemark(t, "", "config", "check", file, "--site", "west"); code != 2 || !strings.Contains(messages, `belongs to site "east"`) {
		t.Errorf("another site's name: exit code %d: %s", code, messages)
	}
}
