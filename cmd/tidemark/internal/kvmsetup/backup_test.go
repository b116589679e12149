package kvmsetup

import (
	"os"
	"path/filepath"
	"testing"
)

func TestBackupReplacesNoRepositoryAndCreatesNoFolder(t *testing.T) {
	east, west := paired(t)
	file := filepath.Join(t.TempDir(), "offsite.toml")
	describe := func(password string) {
		if err := os.WriteFile(file, []byte("url = 'file:///srv/backups'\npassword = '"+password+"'\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	describe("mistyped")
	west.fails("backup "+file+" root@east", "create or mount the repository's folder first")

	east.put("/srv/backups/other", "")
	west.put("/srv/backups/other", "")
	west.refuses = "backup list"
	west.fails("backup "+file+" root@east", "timeout")
	west.refuses = ""
	describe("first")
	contains(t, west.must("backup "+file+" root@east").out, "west backs up pool vms", "east backs up pool vms", "away from these hosts")
	contains(t, east.file("/var/lib/tidemark/east/backup-repos/offsite.toml"), "first")

	east.restarted = nil
	contains(t, west.must("backup "+file+" root@east").out, "east keeps its schedule")
	if len(east.restarted) > 0 {
		t.Errorf("a repetition has restarted %q", east.restarted)
	}

	describe("second")
	west.fails("backup "+file+" root@east", "and stays")
	contains(t, west.file("/etc/tidemark/offsite.toml"), "first")

	file = filepath.Join(t.TempDir(), "other.toml")
	describe("third")
	west.fails("backup "+file, "does not back up to other")
}
