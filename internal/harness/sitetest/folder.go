package sitetest

import (
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"tidemark/internal/harness/sitetest/tier"
)

const (
	memoryRoot   = "/dev/shm"
	memoryPrefix = "tidemark-test-"
	// memoryBytesMin is the free space that sites need in memoryRoot. A container has only 64 MiB there by default.
	memoryBytesMin = 4 << 30
)

// onDisk is the choice of [OnDisk].
type onDisk struct{}

// OnDisk puts each [Folder] of a top-level test on a disk. A test of durability calls it first.
func OnDisk(t testing.TB) { choose(t, onDisk{}) }

// Folder returns a temporary folder for the data of a node. It is in memory, because a short test would spend much of
// its time in fsync. It is on a disk after [OnDisk], in the long run without the race detector, in measurements, and if
// memory is short.
func Folder(t testing.TB) string {
	t.Helper()
	if slices.Contains(choicesOf(t), any(onDisk{})) || tier.AllRounds() || measures(t) || !memoryHasSpace() {
		return t.TempDir()
	}
	return MemoryFolder(t)
}

// memoryHasSpace decides once, because tests rename files from one folder to another.
var memoryHasSpace = sync.OnceValue(func() bool { //nolint:gochecknoglobals // once for each process
	var stat unix.Statfs_t
	return unix.Statfs(memoryRoot, &stat) == nil && stat.Bavail*uint64(stat.Bsize) >= memoryBytesMin
})

// MemoryFolder returns a temporary folder in memory, or on a disk if the machine has no such file system. It is for a
// test that simulates power cuts in a file system of its own, and so has no use for a disk in any run.
func MemoryFolder(t testing.TB) string {
	t.Helper()
	removeStale()
	dir, err := os.MkdirTemp(memoryRoot, memoryPrefix)
	if err != nil {
		return t.TempDir()
	}
	t.Cleanup(func() {
		if err := os.RemoveAll(dir); err != nil {
			t.Errorf("remove a temporary folder: %v", err)
		}
	})
	return dir
}

// removeStale removes the folders that killed tests have left in memory. It goes by their age, because containers may
// share memoryRoot without seeing each other's processes.
var removeStale = sync.OnceFunc(func() { //nolint:gochecknoglobals // once for each process
	left, _ := filepath.Glob(filepath.Join(memoryRoot, memoryPrefix+"*")) // the pattern is valid
	for _, dir := range left {
		if info, err := os.Stat(dir); err == nil && time.Since(info.ModTime()) > 6*time.Hour {
			_ = os.RemoveAll(dir) // it may belong to another user
		}
	}
})
