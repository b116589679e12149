package server

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestReloadAddsGoodRepositoriesAndLosesNone(t *testing.T) {
	const good = "url = 'file:///srv/b'\npassword = 'hidden'"
	var given []string
	var unread error
	cfg := Config{data: t.TempDir(), services: AllServices(), BackupRepos: func() ([]string, error) { return given, unread }}
	all := cfg.openRepositories(slog.New(slog.DiscardHandler))
	put := func(name, text string) {
		folder := filepath.Join(cfg.data, "backup-repos")
		if err := errors.Join(os.MkdirAll(folder, 0o700), os.WriteFile(filepath.Join(folder, name), []byte(text), 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	has := func(repos, problem string) {
		t.Helper()
		got := all.Reload()
		if said := fmt.Sprint(got.Problems); strings.Join(got.Repos, " ") != repos || !strings.Contains(said, problem) || strings.Contains(said, "hidden") {
			t.Errorf("got %+v, want %q and %q", got, repos, problem)
		}
	}
	has("", "map[]")
	put("a.toml", good)
	put("a.toml~", good)
	put("b.toml", "password = hidden")
	has("a", "b.toml:1")
	put("b.toml", good)
	given = []string{"b=" + filepath.Join(cfg.data, "backup-repos/b.toml"), "c=" + writeRepoFile(t, "c.toml", good, 0o600)}
	has("a b c", "map[]")
	put("c.toml", good)
	has("a b c", "remove one")
	given, unread = nil, ConfigError{"site.yaml", errors.New("hidden")}
	has("a b c", "site.yaml is not valid")
}
