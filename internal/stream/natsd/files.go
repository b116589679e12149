package natsd

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"tidemark/internal/base/vfs"
	"tidemark/internal/stream/natsd/jsfile"
)

// HasStream reports whether a server's folder ([Config].Dir) has a stream. The server need not run.
func HasStream(dir, stream string) (bool, error) {
	_, err := os.Stat(jsfile.StreamFolder(dir, stream))
	if errors.Is(err, fs.ErrNotExist) {
		return vfs.OS().Exists(jsfile.StreamFolder(singleStoreDir(dir), stream)) // while it grows into a cluster
	}
	return err == nil, err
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
	if err := cfg.store().Sync(file + ".new"); err != nil {
		return err
	}
	if err := os.Rename(file+".new", file); err != nil {
		return err
	}
	return cfg.store().Sync(cfg.Dir)
}

// move renames durably.
func move(cfg Config, from, to string) error {
	if err := os.Rename(from, to); err != nil {
		return err
	}
	return cfg.store().Sync(filepath.Dir(to), filepath.Dir(from))
}

func (cfg Config) store() jsfile.Store {
	return jsfile.Store{Dir: cfg.Dir, Log: cfg.Log, Fsync: cfg.fsync()}
}
