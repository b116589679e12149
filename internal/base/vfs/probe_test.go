package vfs

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"golang.org/x/sys/unix"
)

func TestProbeLeavesNothing(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	name := filepath.Join(dir, "probe")
	if err := errors.Join(os.WriteFile(name, make([]byte, probeBytes), 0o600), os.Link(name, name+".link")); err != nil { // of a killed one
		t.Fatal(err)
	}
	if found, err := Probe(name); err != nil || found.Type == "" || len(found.Lacks) > 0 {
		t.Errorf("%+v, %v", found, err)
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("left: %v, %v", left, err)
	}
}

func TestProbeFindsThatHolesCannotBePunched(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if err := unix.Mount("none", dir, "ramfs", 0, ""); err != nil {
		t.Logf("only a process that may mount can try this: %v", err)
		return
	}
	defer func() { _ = unix.Unmount(dir, unix.MNT_DETACH) }() // TempDir fails if it stays
	if found, err := Probe(filepath.Join(dir, "probe")); err != nil || found.Type != "ramfs" || !slices.Equal(found.Lacks, []Feature{HolePunching}) {
		t.Errorf("%+v, %v", found, err)
	}
}

func TestZFSCopiesOnWrite(t *testing.T) {
	t.Parallel()
	if !traitsOf(0x2fc12fc1).CopyOnWrite || traitsOf(unix.XFS_SUPER_MAGIC).CopyOnWrite || traitsOf(0x1234).Type != "0x1234" {
		t.Error("a file system is misjudged")
	}
}
