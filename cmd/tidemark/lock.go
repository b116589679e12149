package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
)

// locks keeps other processes from running the same parts on the same data folder.
// Processes that run different services may share one. The kernel drops the locks
// when the process dies, however it dies.
type locks struct{ files []io.Closer }

// lockParts takes the lock of each part (a service, or "nats"): DIR/locks/PART.
func lockParts(data string, parts []string) (*locks, error) {
	dir := filepath.Join(data, "locks")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("prepare the data folder: %w", err)
	}
	l := &locks{}
	for _, part := range parts {
		f, err := lockFile(filepath.Join(dir, part))
		if err != nil {
			l.release()
			if errors.Is(err, vfs.ErrLocked) {
				return nil, fault.New(fault.Busy, "another process%s runs %s on %s: stop it, or use another --data", lockOwner(filepath.Join(dir, part)), part, data)
			}
			return nil, fmt.Errorf("lock the data folder: %w", err)
		}
		l.files = append(l.files, f)
	}
	return l, nil
}

// lockFile locks a file and writes the process ID into it, for operators.
func lockFile(name string) (io.Closer, error) {
	lock, err := vfs.OS().Lock(name)
	if err == nil {
		_ = os.WriteFile(name, fmt.Appendf(nil, "%d\n", os.Getpid()), 0o600) // the content is only informative
	}
	return lock, err
}

// lockOwner formats the process ID in a lock file for an error message, if it is readable.
func lockOwner(name string) string {
	f, err := os.Open(name)
	if err != nil {
		return ""
	}
	defer func() { _ = f.Close() }() // read-only
	id, _ := io.ReadAll(io.LimitReader(f, 20))
	if text := strings.TrimSpace(string(id)); text != "" {
		return " (" + text + ")"
	}
	return ""
}

func (l *locks) release() {
	if l == nil {
		return
	}
	for _, f := range l.files {
		_ = f.Close() // closing unlocks it
	}
}

// LockAll takes the locks of all parts, so that no process can run on the data folder until release is called.
func LockAll(data string) (release func(), err error) {
	l, err := lockParts(data, append([]string{"nats"}, AllServices()...))
	return l.release, err
}
