package natsd

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/nats-io/nats-server/v2/server"
)

func storeFolder(dir string) string { return filepath.Join(dir, server.JetStreamStoreDir) }

func streamsFolder(dir string) string {
	return filepath.Join(dir, server.JetStreamStoreDir, account, "streams")
}

// raftFolder has a folder for each Raft group.
func raftFolder(dir string) string { return filepath.Join(storeFolder(dir), systemAccount, "_js_") }

// storedStreams returns the streams that a folder holds, without the probe and those that are being deleted.
func storedStreams(dir string) ([]string, error) {
	entries, err := os.ReadDir(streamsFolder(dir))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	var names []string
	for _, e := range entries {
		if e.IsDir() && e.Name() != probeStream && !strings.HasPrefix(e.Name(), ".") {
			names = append(names, e.Name())
		}
	}
	return names, nil
}

// purgedFolder has the former blocks of a purged stream or Raft log. The server removes it in the background, and does
// not wait for that when it stops.
const purgedFolder = "__msgs__"

// withoutPurged returns a function for a walk of a store, which visits all but the purged blocks.
func withoutPurged(visit func(name string, e fs.DirEntry) error) fs.WalkDirFunc {
	return func(name string, e fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case e.IsDir() && e.Name() == purgedFolder:
			return fs.SkipDir
		}
		return visit(name, e)
	}
}

func syncTree(dir string, fsync func(*os.File) error) error {
	return filepath.WalkDir(dir, withoutPurged(func(name string, _ fs.DirEntry) error { return syncName(fsync, name) }))
}

func syncName(fsync func(*os.File) error, name string) error {
	file, err := os.Open(name)
	if err != nil {
		return fmt.Errorf("open to sync: %w", err)
	}
	return errors.Join(fsync(file), file.Close())
}

func (b *blockFiles) path(n uint64) string {
	return filepath.Join(b.dir, strconv.FormatUint(n, 10)+".blk")
}

// list returns the numbers of the blocks, oldest first.
func (b *blockFiles) list() ([]uint64, error) {
	entries, err := os.ReadDir(b.dir)
	if err != nil {
		return nil, fmt.Errorf("list blocks of a stream: %w", err)
	}
	var blocks []uint64
	for _, e := range entries {
		if name, ok := strings.CutSuffix(e.Name(), ".blk"); ok {
			if n, err := strconv.ParseUint(name, 10, 64); err == nil {
				blocks = append(blocks, n)
			}
		}
	}
	slices.Sort(blocks)
	return blocks, nil
}
