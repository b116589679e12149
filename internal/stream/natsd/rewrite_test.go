package natsd

import (
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"tidemark/internal/base/vfs"
	"tidemark/internal/base/vfs/vfstest"
)

func TestRewrittenFileSurvivesPowerCuts(t *testing.T) {
	t.Parallel()
	dir, random := t.TempDir(), rand.New(rand.NewPCG(1, 1))
	allowed := map[string]bool{"": true}
	var disk *vfstest.Crash
	disk = vfstest.NewCrash(vfs.OS(), func(op vfstest.Op) {
		for range 4 {
			image := t.TempDir()
			err := disk.Image(dir, image, random)
			if got, _ := os.ReadFile(filepath.Join(image, "f")); err != nil || !allowed[string(got)] {
				t.Fatalf("a power cut before %v leaves %q: %v", op, got, err)
			}
		}
	})
	var r rewriter
	for _, word := range []string{"a", "b", "c", "!", "d", "ee", "f", "g", "h"} {
		text := strings.Repeat(word, 2000) // several sectors
		allowed[text] = true
		failing := vfstest.NewFaulty(disk, func(op vfstest.Op) error {
			if word == "!" && op.Kind == vfstest.OpSyncDir {
				return syscall.EIO
			}
			return nil
		})
		switch err := r.write(failing, filepath.Join(dir, "f"), []byte(text)); {
		case (err != nil) != (word == "!"):
			t.Fatalf("writing %s: %v", word, err)
		case err == nil:
			allowed = map[string]bool{text: true}
		}
	}
}

func TestRewriterReusesItsFilesButNoBackup(t *testing.T) {
	t.Parallel()
	name, created := filepath.Join(t.TempDir(), "f"), 0
	disk := vfstest.NewFaulty(vfs.OS(), func(op vfstest.Op) error {
		created += oneIf(op.Kind == vfstest.OpCreate)
		return nil
	})
	var r rewriter
	for _, letter := range []byte("abcdef") {
		err := r.write(disk, name, []byte{letter})
		if err == nil && letter == 'b' {
			err = os.Link(name, name+".backup")
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	if backup := string(must(os.ReadFile(name + ".backup"))(t)); backup != "b" || created != 3 {
		t.Errorf("the backup has %q, and %d files were created", backup, created)
	}
}
