//go:build medium || long

package backup_test

import (
	"bytes"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/harness/sitetest/tier"
)

// TestBackupGuide follows docs/guides/backup.md with a folder as the repository, and its last section at an empty site.
func TestBackupGuide(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const disk, disaster = "vms/db/disk0", "## If all sites are lost"
	routine := harness.PageSteps(harness.PageBefore(t, "guides/backup.md", disaster))
	recovery := harness.PageSteps(harness.PageBefore(t, "guides/backup.md", "## Next"))[len(routine):]
	backupID := regexp.MustCompile(`\d{8}T\d{6}Z-[0-9a-f]{16}`)
	repository := harness.NewVault(t)

	follow := func(s *harness.Site, steps []harness.PageStep) {
		dir := harness.ShortDir(t)
		description := "url = " + strconv.Quote("file://"+repository.Folder) + "\npassword = \"open sesame\"\n"
		if err := os.WriteFile(filepath.Join(dir, "offsite.toml"), []byte(description), 0o600); err != nil {
			t.Fatal(err)
		}
		local := strings.NewReplacer("/etc/tidemark", dir, "/var/lib/tidemark/east", s.Data(),
			"chown tidemark:", "chown "+strconv.Itoa(os.Getuid()))
		shell := harness.StartReaderShell(t, dir, s.URL(), "XDG_CONFIG_HOME="+dir)
		for _, step := range steps {
			// Like a reader, take the last ID that `backup list` has printed.
			commands := backupID.ReplaceAllStringFunc(step.Commands, func(string) string {
				ids := backupID.FindAllString(harness.TextOf(shell.Output), -1)
				if len(ids) == 0 {
					t.Fatalf("no command has printed the ID for\n%s", step.Commands)
				}
				return ids[len(ids)-1]
			})
			shell.Follow(harness.PageStep{Commands: local.Replace(commands), Shown: local.Replace(step.Shown)})
		}
	}

	east := harness.StartSite(t, "east")
	east.CreateImage(disk, "8MiB")
	east.WriteNoise(seeded.Rand(t), disk, 1<<20, 3<<20)
	follow(east, routine)
	want := east.ReadAll(disk)
	east.Kill()

	empty := harness.StartSite(t, "north")
	follow(empty, append([]harness.PageStep{routine[0]}, recovery...))
	if !bytes.Equal(empty.ReadAll(disk), want) {
		t.Error("the restored image differs from the original")
	}
}
