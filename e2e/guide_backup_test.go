package e2e_test

import (
	"bytes"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/seeded"
)

// TestBackupGuide follows docs/guides/backup.md with a folder as the repository, and its last section at an empty site.
func TestBackupGuide(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	const disk, disaster = "vms/db/disk0", "## If all sites are lost"
	routine := pageSteps(pageBefore(t, "guides/backup.md", disaster))
	recovery := pageSteps(pageBefore(t, "guides/backup.md", "## Next"))[len(routine):]
	backupID := regexp.MustCompile(`\d{8}T\d{6}Z-[0-9a-f]{16}`)
	repository := newVault(t)

	follow := func(s *site, steps []pageStep) {
		dir := shortDir(t)
		description := "url = " + strconv.Quote("file://"+repository.folder) + "\npassword = \"open sesame\"\n"
		if err := os.WriteFile(filepath.Join(dir, "offsite.toml"), []byte(description), 0o600); err != nil {
			t.Fatal(err)
		}
		local := strings.NewReplacer("/etc/tidemark", dir, "/var/lib/tidemark/east", s.data(),
			"chown tidemark:", "chown "+strconv.Itoa(os.Getuid()))
		shell := startReaderShell(t, dir, s.url(), "XDG_CONFIG_HOME="+dir)
		for _, step := range steps {
			// Like a reader, take the last ID that `backup list` has printed.
			commands := backupID.ReplaceAllStringFunc(step.commands, func(string) string {
				ids := backupID.FindAllString(textOf(shell.output), -1)
				if len(ids) == 0 {
					t.Fatalf("no command has printed the ID for\n%s", step.commands)
				}
				return ids[len(ids)-1]
			})
			shell.follow(pageStep{local.Replace(commands), local.Replace(step.shown)})
		}
	}

	east := startSite(t, "east")
	east.createImage(disk, "8MiB")
	east.writeNoise(seeded.Rand(t), disk, 1<<20, 3<<20)
	follow(east, routine)
	want := east.readAll(disk)
	east.kill()

	empty := startSite(t, "north")
	follow(empty, append([]pageStep{routine[0]}, recovery...))
	if !bytes.Equal(empty.readAll(disk), want) {
		t.Error("the restored image differs from the original")
	}
}
