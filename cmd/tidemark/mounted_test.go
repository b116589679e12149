package main

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tidemark/internal/harness/sitetest"
)

func TestBareMountPointIsRefused(t *testing.T) {
	t.Parallel()
	data := filepath.Join(t.TempDir(), "data")
	first := startServe(t, "--data", data, "--site", "east")
	sitetest.Eventually(t, "the guestbook is written", func() bool {
		_, err := os.Stat(data + ".guests")
		return err == nil
	})
	first.stop(t)
	if err := errors.Join(os.RemoveAll(data), os.Mkdir(data, 0o700)); err != nil {
		t.Fatal(err)
	}
	bare := launchServe(t, "--data", data, "--site", "east")
	if code := bare.wait(t); code != 5 || !strings.Contains(bare.log.String(), "--new-site") {
		t.Errorf("exit code %d: %s", code, bare.log)
	}
	if left, err := os.ReadDir(data); err != nil || len(left) > 0 {
		t.Errorf("the mount point holds %v: %v", left, err)
	}
	startServe(t, "--data", data, "--site", "east", "--new-site").stop(t)
	startServe(t, "--data", data).stop(t)
}

// The systemd units cannot write beside the data folder, which may be on the missing volume too.
func TestBareMountPointIsRefusedUnderTheUnits(t *testing.T) {
	volume, book := t.TempDir(), filepath.Join(t.TempDir(), "guests")
	data := filepath.Join(volume, "east")
	t.Setenv("TIDEMARK_DEFAULT_GUESTBOOK", book)
	first := startServe(t, "--data", data, "--site", "east")
	sitetest.Eventually(t, "a guestbook is written", func() bool {
		_, outside := os.Stat(book)
		_, beside := os.Stat(data + ".guests")
		return outside == nil || beside == nil
	})
	first.stop(t)
	if err := errors.Join(os.RemoveAll(volume), os.MkdirAll(data, 0o700)); err != nil {
		t.Fatal(err)
	}
	bare := launchServe(t, "--data", data, "--site", "east")
	if <-bare.ready != "" {
		t.Fatal("a new site was created")
	}
	if code := bare.wait(t); code != 5 || !strings.Contains(bare.log.String(), book) {
		t.Errorf("exit code %d: %s", code, bare.log)
	}
}

func TestDefaultGuestbookGivesWay(t *testing.T) {
	data, book := filepath.Join(t.TempDir(), "east"), filepath.Join(t.TempDir(), "guests")
	check := func(why, flag, want string) {
		t.Helper()
		cfg := &serveConfig{data: data}
		cfg.auth.guestbook = flag
		if got, err := cfg.guestbookFile(); got != want || err != nil {
			t.Errorf("%s: %s, %v", why, got, err)
		}
	}
	t.Setenv(defaultGuestbook, filepath.Join(book, "guests"))
	check("its folder is missing", "", data+".guests")
	t.Setenv(defaultGuestbook, book)
	check("the flag is given", "/etc/guests", "/etc/guests")
	if err := os.WriteFile(data+".guests", nil, 0o600); err != nil {
		t.Fatal(err)
	}
	check("there is one beside the data folder", "", data+".guests")
}
