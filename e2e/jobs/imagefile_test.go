//go:build medium || long

package jobs_test

import (
	"bytes"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
)

// TestImportAndExportSurviveATakeOver kills the owner in the middle of each.
func TestImportAndExportSurviveATakeOver(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	c := harness.NewCluster(t, "east", "--durability", "quorum")
	c.Start(c.Nodes...)
	c.Nodes[0].CreateImage("vms/db/first", "1MiB")
	c.KeepThrice("vms/db")
	disk := make([]byte, 16<<20)
	rand.NewChaCha8([32]byte{}).Read(disk)
	messages := sitetest.NewLog(t, "commands")
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatalf("%v: %s", err, messages)
		}
	}
	// The command talks to the owner's NATS server, and so loses that too.
	command := func(owner *harness.Site, args ...string) *exec.Cmd {
		cmd := exec.CommandContext(t.Context(), harness.Program, append(args, "--nats-url", owner.URL(), "--timeout", harness.WaitTimeout.String())...)
		cmd.Env, cmd.Stderr = harness.WithTimeouts(t, false), messages
		return cmd
	}

	owner := c.Owner("vms/db/first", c.Nodes...)
	cmd := command(owner, "image", "import", "-", "vms/db/disk")
	in, err := cmd.StdinPipe()
	check(err)
	check(cmd.Start())
	_, err = in.Write(disk[:len(disk)/2])
	check(err)
	owner.Kill()
	_, err = in.Write(disk[len(disk)/2:])
	check(err)
	check(in.Close())
	check(cmd.Wait())
	c.Start(owner)
	c.AwaitWhole("vms/db")

	owner = c.Owner("vms/db/first", c.Nodes...)
	cmd = command(owner, "image", "export", "vms/db/disk", "-")
	out, err := cmd.StdoutPipe()
	check(err)
	check(cmd.Start())
	exported := make([]byte, len(disk))
	_, err = io.ReadFull(out, exported[:1<<20])
	check(err)
	owner.Kill()
	_, err = io.ReadFull(out, exported[1<<20:])
	check(err)
	check(cmd.Wait())
	if !bytes.Equal(exported, disk) {
		t.Error("the export differs from what was imported")
	}
	for _, list := range []string{"snap", "client"} {
		if left := harness.Query[[]any](c.But(owner)[0], list, "list", "vms/db"); len(left) > 0 {
			t.Errorf("%s list shows %v: %s", list, left, messages)
		}
	}
}

// TestEncryptedImage runs the recipe of docs/guides/images.md, with a small disk and a quick derivation of the key.
func TestEncryptedImage(t *testing.T) {
	tier.Medium(t)
	harness.Need(t, "qemu-img")
	t.Parallel()
	s := harness.StartSite(t, "east")
	s.EnsurePool("vms")
	page, err := os.ReadFile("../../docs/guides/images.md")
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(page), "\n## Encrypt an image\n")
	section, _, _ = strings.Cut(section, "\n## ")
	script := "set -e\n"
	for _, block := range regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(section, -1) {
		if !strings.Contains(block[1], "qemu-system") {
			script += block[1]
		}
	}
	script = strings.NewReplacer(
		"nbd://127.0.0.1:10809/vms/db/secret", "'"+s.URI("vms/db/secret")+"'", "10244MiB", "5MiB", " 10G", " 1M",
		"file.host=127.0.0.1,file.port=10809", "file.path="+s.Socket,
		"-o key-secret=key", "-o key-secret=key,iter-time=10,hash-alg=sha512",
	).Replace(script)
	folder, text := t.TempDir(), []byte("in plain words. ")
	disk := bytes.Repeat(text, 1<<20/len(text))
	if err := os.WriteFile(filepath.Join(folder, "disk.raw"), disk, 0o600); err != nil {
		t.Fatal(err)
	}
	harness.RunTool(t, folder, "sh", "-c", harness.ScriptAt(script, s))

	if plain, err := os.ReadFile(filepath.Join(folder, "plain.raw")); err != nil || !bytes.HasPrefix(plain, disk) {
		t.Errorf("the decrypted disk has other content: %v", err)
	}
	s.Terminate()
	headers := 0
	err = filepath.WalkDir(s.Data(), func(path string, d fs.DirEntry, err error) error {
		if err != nil || !d.Type().IsRegular() {
			return err
		}
		content, err := os.ReadFile(path)
		if headers += bytes.Count(content, []byte("LUKS\xba\xbe")); bytes.Contains(content, text) {
			t.Errorf("%s has plain text", path)
		}
		return err
	})
	if err != nil || headers == 0 {
		t.Errorf("the site's files have %d LUKS headers: %v", headers, err)
	}
}
