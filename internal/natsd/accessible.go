package natsd

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"tidemark/internal/fault"
)

// checkAccessible refuses a store with a file or folder that this process cannot use. The server takes any error on
// opening a block for damage and deletes the block, so it must not see such a store.
func checkAccessible(dir string) error {
	if err := tryAccess(storeFolder(dir)); err != nil {
		hint := ""
		if errors.Is(err, fs.ErrPermission) {
			hint = fmt.Sprintf("; if another user has run this site, give its data folder back with chown -R %d", os.Geteuid())
		}
		return fault.New(fault.NotReady, "the NATS store cannot be used, and was left unchanged: %w%s", err, hint)
	}
	return nil
}

// tryAccess opens all that is below a path as the server will, and follows symbolic links as it does.
func tryAccess(path string) error {
	info, err := os.Stat(path)
	if err != nil {
		if _, err := os.Lstat(path); errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		return err
	}
	if info.Mode().IsRegular() {
		return tryFile(path)
	}
	if !info.IsDir() || info.Name() == "lost+found" {
		return nil
	}
	if err := unix.Faccessat(unix.AT_FDCWD, path, unix.R_OK|unix.W_OK|unix.X_OK, unix.AT_EACCESS); err != nil {
		return &fs.PathError{Op: "access", Path: path, Err: err}
	}
	entries, err := os.ReadDir(path)
	for _, entry := range entries {
		if err := tryAccess(filepath.Join(path, entry.Name())); err != nil {
			return err
		}
	}
	return err
}

// tryFile reads only the first byte: reading all journals would delay each start by minutes.
func tryFile(path string) error {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	if _, err = f.Read(make([]byte, 1)); errors.Is(err, io.EOF) {
		err = nil
	}
	return errors.Join(err, f.Close())
}
