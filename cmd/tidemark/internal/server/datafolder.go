package server

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/cluster/site"
)

// locks keeps other processes from running the same parts on the same data folder.
// Processes that run different services may share one. The kernel drops the locks
// when the process dies, however it dies.
type locks struct{ files []io.Closer }

// lockParts takes the lock of each part (a service, or "nats"): DIR/locks/PART.
func lockParts(data string, parts []string) (*locks, error) {
	dir := site.Node{Data: data}.LocksDir()
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("prepare the data folder: %w", err)
	}
	l := &locks{}
	for _, part := range parts {
		file := filepath.Join(dir, part)
		f, err := lockFile(file)
		if err != nil {
			l.release()
			if errors.Is(err, vfs.ErrLocked) {
				return nil, fault.New(fault.Busy, "another process%s runs %s on %s: stop it, or use another --data", lockOwner(file), part, data)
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

// probeFileSystems logs the capabilities of the data folder's file systems. It rejects no file system, because a site
// may already run on it. part names a service, or "nats", whose lock this process
// holds. No other process holds that lock, so the name makes the probe's file unique.
func probeFileSystems(log *slog.Logger, data, part string) {
	node := site.Node{Data: data}
	seen := map[uint64]bool{}
	for _, folder := range []string{data, node.NATSDir(), node.ReplicaDir("")} {
		info, err := os.Stat(folder)
		if err != nil {
			continue // it is created later, or the code that uses it reports the error
		}
		stat, ok := info.Sys().(*syscall.Stat_t)
		if !ok || seen[stat.Dev] {
			continue
		}
		seen[stat.Dev] = true
		found, err := vfs.Probe(filepath.Join(folder, ".probe-"+part))
		if err != nil {
			log.Warn("the file system could not be probed", "folder", folder, "type", found.Type, "error", err)
			continue
		}
		log.Info("probed the file system", "folder", folder, "type", found.Type, "copy_on_write", found.CopyOnWrite,
			"lacks", append([]vfs.Feature{}, found.Lacks...))
		for _, feature := range found.Lacks {
			log.Warn("the file system lacks a feature", "folder", folder, "feature", feature, "effect", effectOfLacking(feature))
		}
	}
}

func effectOfLacking(feature vfs.Feature) string {
	switch feature {
	case vfs.SparseFiles:
		return "each image and snapshot may take its full size"
	case vfs.HolePunching:
		return "discarding and shrinking are slow, and give no space back"
	case vfs.HardLinks:
		return "creating a site or cloning a directory fails: use another file system"
	case vfs.MemoryMaps, vfs.FolderSync, vfs.FileLocks:
	}
	return "directories cannot be opened: use another file system"
}
