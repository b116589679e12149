package main

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tidemark/internal/sitetest"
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
