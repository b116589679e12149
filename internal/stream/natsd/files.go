package natsd

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/nats-io/nats-server/v2/server"
)

func storeFolder(dir string) string { return filepath.Join(dir, server.JetStreamStoreDir) }

func streamsFolder(dir string) string {
	return filepath.Join(dir, server.JetStreamStoreDir, account, "streams")
}

// raftFolder has a folder for each Raft group.
func raftFolder(dir string) string { return filepath.Join(storeFolder(dir), systemAccount, "_js_") }

// HasStream reports whether a server's folder ([Config].Dir) has a stream. The server need not run.
func HasStream(dir, stream string) (bool, error) {
	_, err := os.Stat(filepath.Join(streamsFolder(dir), stream))
	if errors.Is(err, fs.ErrNotExist) {
		return exists(filepath.Join(streamsFolder(singleStoreDir(dir)), stream)) // while it grows into a cluster
	}
	return err == nil, err
}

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

// exists reports whether a file exists, or an error if that cannot be determined.
func exists(name string) (bool, error) {
	_, err := os.Lstat(name)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}

func ignoreMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// writeDurably replaces a file in the server's folder, atomically and durably.
func writeDurably(cfg Config, name string, text []byte) error {
	file := filepath.Join(cfg.Dir, name)
	if err := os.MkdirAll(cfg.Dir, 0o700); err != nil {
		return err
	}
	if err := os.WriteFile(file+".new", text, 0o600); err != nil {
		return err
	}
	if err := syncName(cfg.fsync(), file+".new"); err != nil {
		return err
	}
	if err := os.Rename(file+".new", file); err != nil {
		return err
	}
	return syncName(cfg.fsync(), cfg.Dir)
}

// move renames durably.
func move(cfg Config, from, to string) error {
	if err := os.Rename(from, to); err != nil {
		return err
	}
	return errors.Join(syncName(cfg.fsync(), filepath.Dir(to)), syncName(cfg.fsync(), filepath.Dir(from)))
}

func syncName(fsync func(*os.File) error, name string) error {
	file, err := os.Open(name)
	if err != nil {
		return fmt.Errorf("open to sync: %w", err)
	}
	return errors.Join(fsync(file), file.Close())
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

// linkStream duplicates a stream's folder. It hard-links the files that never change in place, and copies the others.
// The server writes in place to the newest block and to its index. It only unlinks or replaces an older block of a
// journal. It would truncate a torn one, but the previous start has done that.
func linkStream(from, to string, journal bool) error {
	source := blockFiles{dir: filepath.Join(from, "msgs")}
	blocks, err := source.list()
	if err != nil {
		return err
	}
	closed := map[string]bool{}
	for _, n := range blocks[:max(len(blocks)-1, 0)] {
		closed[source.path(n)] = journal
	}
	return filepath.WalkDir(from, withoutPurged(func(name string, e fs.DirEntry) error {
		target := to + strings.TrimPrefix(name, from)
		if e.IsDir() {
			return os.MkdirAll(target, 0o700)
		}
		if closed[name] && os.Link(name, target) == nil { // not every file system has links
			return nil
		}
		return copyFile(name, target)
	}))
}

func copyFile(from, to string) error {
	source, err := os.Open(from)
	if err != nil {
		return err
	}
	defer func() { _ = source.Close() }() // only read
	target, err := os.OpenFile(to, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(target, source)
	return errors.Join(err, target.Close())
}
