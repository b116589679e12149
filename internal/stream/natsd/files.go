package natsd

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
)

// HasStream reports whether a server's folder ([Config].Dir) has a stream. The server need not run.
func HasStream(dir, stream string) (bool, error) {
	_, err := os.Stat(filepath.Join(streamsFolder(dir), stream))
	if errors.Is(err, fs.ErrNotExist) {
		return exists(filepath.Join(streamsFolder(singleStoreDir(dir)), stream)) // while it grows into a cluster
	}
	return err == nil, err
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
