package contexts

import (
	"encoding/json"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"tidemark/internal/auth/certificate"
	"tidemark/internal/auth/keys"
	"tidemark/internal/base/fault"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func read(t *testing.T, file string) string {
	t.Helper()
	text, err := os.ReadFile(file)
	must(t, err)
	return string(text)
}

func draft(name, site string) Draft {
	return Draft{Name: name, URLs: []string{"tls://" + site + "1", "tls://" + site + "2"}, Seed: "key of " + site, Authority: "authority of " + site}
}

func TestFilesArePrivateAndLeaveWithTheirContext(t *testing.T) {
	s := Store{filepath.Join(t.TempDir(), "config")}
	must(t, s.Add(draft("east", "e"), false))
	must(t, s.Select("east"))
	c, err := s.LoadSelected()
	if err != nil || c.URL() != "tls://e1,tls://e2" || read(t, c.Creds) != "key of e\n" || read(t, c.CA) != "authority of e\n" {
		t.Fatalf("%+v, %v", c, err)
	}
	must(t, filepath.Walk(s.Home, func(path string, info fs.FileInfo, err error) error {
		if err == nil && info.Mode().Perm()&0o077 != 0 {
			t.Errorf("%s has mode %v", path, info.Mode())
		}
		return err
	}))
	must(t, s.Remove("east"))
	if left, _ := os.ReadDir(s.folder()); len(left) > 0 {
		t.Errorf("%v is left", left)
	}
	if _, err := s.LoadSelected(); fault.CodeOf(err) != fault.NotFound {
		t.Errorf("a selected context that is missing: %v", err)
	}
}

func TestOneOfConcurrentAddsWinsWhole(t *testing.T) {
	s := Store{t.TempDir()}
	codes := make([]fault.Code, 4)
	var all sync.WaitGroup
	for i, site := range []string{"a", "b", "c", "d"} {
		all.Go(func() { codes[i] = fault.CodeOf(s.Add(draft("x", site), false)) })
	}
	all.Wait()
	if slices.Sort(codes); !slices.Equal(codes, []fault.Code{"", fault.Exists, fault.Exists, fault.Exists}) {
		t.Errorf("the results are %q", codes)
	}
	c, err := s.Load("x")
	if must(t, err); read(t, c.Creds) != "key of "+c.URLs[0][6:7]+"\n" {
		t.Errorf("%s has the %s", c.URL(), read(t, c.Creds))
	}
	must(t, s.Add(Draft{Name: "x", URLs: []string{"nats://n"}}, true))
	if now, _ := s.Load("x"); now.URL() != "nats://n" || now.Creds != "" {
		t.Errorf("after it was replaced: %+v", now)
	}
	if _, err := os.Stat(c.Creds); err == nil {
		t.Error("the old key is left")
	}
}

func TestBadNamesReachNoFile(t *testing.T) {
	s := Store{t.TempDir()}
	for _, name := range []string{"", ".", "..", "../x", "a/b", "a..b", "-a", ".a", "a b", "a\n", "ü", strings.Repeat("secret", 20)} {
		for _, err := range []error{s.Add(draft(name, "e"), true), s.Remove(name), s.Select(name)} {
			if fault.CodeOf(err) != fault.Usage || strings.Contains(err.Error(), "secretsecret") {
				t.Errorf("%q: %v", name, err)
			}
		}
	}
}

func TestEditedAndDamagedFiles(t *testing.T) {
	s := Store{t.TempDir()}
	must(t, s.Add(draft("east", "e"), false))
	must(t, os.WriteFile(s.selectionFile(), []byte("\ufeff east \r\n"), 0o600))
	if name, err := s.Selected(); name != "east" {
		t.Errorf("selected: %q, %v", name, err)
	}
	must(t, os.WriteFile(filepath.Join(s.folder(), "east", settingsFile), []byte(`{"urls": ["nats://u:s3cret@e`), 0o600))
	if _, err := s.LoadSelected(); err == nil || !strings.Contains(err.Error(), "damaged") || strings.Contains(err.Error(), "s3cret") {
		t.Errorf("a damaged context: %v", err)
	}
	must(t, s.Remove("east"))
	must(t, os.WriteFile(s.selectionFile(), nil, 0o600))
	if _, err := s.LoadSelected(); err == nil {
		t.Error("an empty selection passes")
	}
}

func TestExportForNATS(t *testing.T) {
	s := Store{t.TempDir()}
	key, err := keys.New()
	must(t, err)
	d := draft("east", "e")
	d.Seed, _ = key.Seed()
	must(t, s.Add(d, false))
	c, _ := s.Load("east")
	file, err := s.Export(Draft{Context: c}, false)
	must(t, err)
	var got map[string]string
	must(t, json.Unmarshal([]byte(read(t, filepath.Join(s.Home, "nats/context/east.json"))), &got))
	if got["url"] != c.URL() || got["nkey"] != c.Creds || got["ca"] != c.CA || got["inbox_prefix"] != "_INBOX."+key.Public() || got["creds"] != "" {
		t.Errorf("it is %v", got)
	}
	_, err = s.Export(Draft{Context: c}, false)
	must(t, err)

	must(t, os.WriteFile(file, []byte(`{"url": "nats://mine"}`), 0o600))
	_, err = s.Export(Draft{Context: c}, false)
	if must(t, s.RemoveExport("east")); fault.CodeOf(err) != fault.Exists || !strings.Contains(read(t, file), "mine") {
		t.Errorf("the user's own context is not left alone: %v", err)
	}
}

// Commands trust the authority next to a key in a data folder without being told. The nats command does not.
func TestExportNamesTheAuthorityNextToTheKey(t *testing.T) {
	s, data := Store{t.TempDir()}, t.TempDir()
	c := Context{Name: "east", URLs: []string{"tls://127.0.0.1:1"}, Creds: filepath.Join(data, "operator.nk")}
	_, err := keys.LoadOrCreate(c.Creds)
	must(t, err)
	check := func(want string) {
		t.Helper()
		file, err := s.Export(Draft{Context: c}, false)
		must(t, err)
		var got natsContext
		if must(t, json.Unmarshal([]byte(read(t, file)), &got)); got.CA != want {
			t.Errorf("the authority is %q, want %q", got.CA, want)
		}
	}
	check("")
	authority := filepath.Join(data, certificate.AuthorityFile)
	must(t, os.WriteFile(authority, nil, 0o600))
	check(authority)
	c.CA = "/other.pem"
	check(c.CA)
}
