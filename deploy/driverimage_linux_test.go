package deploy_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"

	"tidemark/internal/harness/sitetest/tier"
)

// TestDriverImageHasItsTools runs the tools that volumes need in a root with only what the driver's image holds.
func TestDriverImageHasItsTools(t *testing.T) {
	tier.Medium(t)
	if _, err := exec.LookPath("dpkg-query"); err != nil || os.Geteuid() != 0 {
		tier.Missing(t, "it takes root on Debian")
	}
	root := t.TempDir()
	if out, err := output(t, exec.CommandContext(bounded(t), "container/collect-tools", root)); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	source, err := os.ReadFile("../internal/volume/filesystem.go")
	if err != nil {
		t.Fatal(err)
	}
	commands := [][]string{
		{"mkfs.ext4", "-q", "/ext4", "8M"},
		{"e2fsck", "-fp", "/ext4"},
		{"resize2fs", "/ext4", "16M"},
		{"mkfs.xfs", "-N", "-d", "file,name=/xfs,size=1g"},
		{"xfs_growfs", "-V"},
		{"mount", "-V"},
	}
	for _, words := range commands {
		cmd := inContainer(t, root, 0, append([]string{"/usr/sbin/" + words[0]}, words[1:]...)...)
		cmd.Env = []string{"EXT2FS_NO_MTAB_OK=1"} // there is no /proc
		if out, err := output(t, cmd); err != nil {
			t.Errorf("%q: %v\n%s", words, err, out)
		}
	}
	named := regexp.MustCompile(`runTool\("(\w+)",`).FindAllSubmatch(source, -1)
	if len(named) == 0 {
		t.Error("no tool was found in the source of volumes: has it another form?")
	}
	for _, m := range named {
		if _, err := os.Stat(filepath.Join(root, "usr/sbin", string(m[1]))); err != nil {
			t.Errorf("volumes need %s: %v", m[1], err)
		}
	}
}
