package sitetest

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"
)

const (
	memoryRoot   = "/dev/shm"
	memoryPrefix = "tidemark-test-" // followed by the process id
	// memoryBytesMin is the free space that sites need in memoryRoot. A container has only 64 MiB there by default.
	memoryBytesMin = 4 << 30
)

// onDisk is the choice of [OnDisk].
type onDisk struct{}

// OnDisk puts each [Folder] of a top-level test on a disk. A test of durability calls it first.
func OnDisk(t testing.TB) { choose(t, onDisk{}) }

// Folder returns a temporary folder for the data of a node. It is in memory, because a short test would spend much of
// its time in fsync. It is on a disk after [OnDisk], in the long run, in measurements, and if memory is short.
func Folder(t testing.TB) string {
	t.Helper()
	if slices.Contains(choicesOf(t), any(onDisk{})) || LongRun || measures(t) || !memoryHasSpace() {
		return t.TempDir()
	}
	return MemoryFolder(t)
}

func memoryHasSpace() bool {
	var stat unix.Statfs_t
	return unix.Statfs(memoryRoot, &stat) == nil && stat.Bavail*uint64(stat.Bsize) >= memoryBytesMin
}

// MemoryFolder returns a temporary folder in memory, or on a disk if the machine has no such file system. It is for a
// test that simulates power cuts in a file system of its own, and so has no use for a disk in any run.
func MemoryFolder(t testing.TB) string {
	t.Helper()
	removeStale()
	dir, err := os.MkdirTemp(memoryRoot, memoryPrefix+strconv.Itoa(os.Getpid())+"-")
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

// removeStale removes the folders that killed tests have left in memory.
var removeStale = sync.OnceFunc(func() { //nolint:gochecknoglobals // once for each process
	left, _ := filepath.Glob(filepath.Join(memoryRoot, memoryPrefix+"*-*")) // the pattern is valid
	for _, dir := range left {
		process, _, _ := strings.Cut(strings.TrimPrefix(filepath.Base(dir), memoryPrefix), "-")
		if _, err := os.Stat(filepath.Join("/proc", process)); errors.Is(err, os.ErrNotExist) {
			_ = os.RemoveAll(dir) // it may belong to another user
		}
	}
})
