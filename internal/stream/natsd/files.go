package natsd

import (
	"encoding/json"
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

// writeFile replaces a file in the server's folder, atomically and durably.
func writeFile(cfg Config, name string, text []byte) error {
	if err := os.MkdirAll(cfg.Dir, 0o700); err != nil {
		return err
	}
	return vfs.WriteWhole(cfg.fs(), filepath.Join(cfg.Dir, name), text)
}

// writeRecord replaces a file in the server's folder with record as one line of JSON, atomically and durably.
func writeRecord(cfg Config, name string, record any) error {
	text, err := json.Marshal(record)
	if err != nil {
		return err
	}
	return writeFile(cfg, name, append(text, '\n'))
}

// move renames durably.
func move(cfg Config, from, to string) error {
	if err := os.Rename(from, to); err != nil {
		return err
	}
	return cfg.store().Sync(filepath.Dir(to), filepath.Dir(from))
}
