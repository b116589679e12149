package server

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func writeRepoFile(t *testing.T, name, text string, mode os.FileMode) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Chmod(path, mode); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestRepoFilesAsPeopleSaveThem(t *testing.T) {
	for name, text := range map[string]string{
		"repo.toml": "\ufeffurl = \"file:///srv/b\"  \r\npassword = '007 é'\r\n",
		"REPO.YML":  "---\nURL: file:///srv/b\nPassword: 007 é # the usual one",
		"repo":      "# url: where\n\nurl=\"file:///srv/b\"\npassword=\"007 é\"",
		"repo.conf": "# url = where\nurl: file:///srv/b\npassword: \"007 é\"\n",
	} {
		if s, err := readRepoFile(writeRepoFile(t, name, text, 0o600)); err != nil || s.URL != "file:///srv/b" || s.password != "007 é" {
			t.Errorf("%s: %+v, %v", name, s, err)
		}
	}
}

func TestWrongRepoFilesAreRefusedWithoutTheirSecrets(t *testing.T) {
	const url = "url: file:///srv/b\n"
	for says, given := range map[string]string{
		"write NAME=FILE":          writeRepoFile(t, "r.yaml", url+"password: hidden", 0o600),
		"chmod 600":                "r=" + writeRepoFile(t, "r.yaml", url+"password: hidden", 0o644),
		"no such file":             "r=" + filepath.Join(t.TempDir(), "none"),
		"password is missing":      "r=" + writeRepoFile(t, "r.yaml", url, 0o600),
		`did you mean "password"`:  "r=" + writeRepoFile(t, "r.yaml", url+"pasword: hidden", 0o600),
		"the keys are url":         "r=" + writeRepoFile(t, "r.yaml", url+"compression: hidden", 0o600),
		"put the value in quotes":  "r=" + writeRepoFile(t, "r.yaml", url+"password: !hidden word", 0o600),
		`like key: "value"`:        "r=" + writeRepoFile(t, "r.yaml", url+"password: *hidden", 0o600),
		`r.toml:2: write each key`: "r=" + writeRepoFile(t, "r.toml", "url = 'file:///b'\npassword = hidden", 0o600),
		"not a URL":                "r=s3://key:hidden@127.0.0.1/b",
		"no sections":              "r=" + writeRepoFile(t, "r.toml", "[default]\npassword = 'hidden'", 0o600),
		"write file:///":           "r=" + writeRepoFile(t, "r.yaml", "url: /srv\npassword: hidden", 0o600),
	} {
		err := (&backupFlags{given: []string{given}}).check()
		if err == nil || !strings.Contains(err.Error(), says) || strings.Contains(err.Error(), "hidden") {
			t.Errorf("want %q: %v", says, err)
		}
	}
}
