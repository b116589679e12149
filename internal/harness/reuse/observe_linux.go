package main

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"
)

// observe calls check with a view of a snapshot, and returns the paths that were opened there. A view consists of hard
// links. It has folders of its own, so the kernel tells its readers from those of other views.
func observe(snapshotRoot string, check func(view string) error) (opened []string, err error) {
	view, err := os.MkdirTemp(filepath.Dir(snapshotRoot), "view-")
	if err != nil {
		return nil, err
	}
	defer func() { _ = os.RemoveAll(view) }() // it also goes with the snapshot
	fd, err := unix.InotifyInit1(unix.IN_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("inotify: %w", err)
	}
	events := os.NewFile(uintptr(fd), "inotify")
	defer events.Close()

	var all []string
	folders := map[int]string{} // by their watches
	err = fs.WalkDir(os.DirFS(snapshotRoot), ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		all = append(all, name)
		target := filepath.Join(view, name)
		if !entry.IsDir() {
			return os.Link(filepath.Join(snapshotRoot, name), target)
		}
		if err := os.MkdirAll(target, 0o755); err != nil {
			return err
		}
		watch, err := unix.InotifyAddWatch(fd, target, unix.IN_OPEN)
		folders[watch] = name
		return os.NewSyscallError("inotify_add_watch", err)
	})
	if err := errors.Join(err, os.Chmod(view, 0o755)); err != nil {
		return nil, err
	}

	complete := make(chan bool)
	go func() {
		var ok bool
		opened, ok = readOpened(events, folders)
		complete <- ok
	}()
	err = check(view)
	for watch, name := range folders {
		if name == "." {
			_, _ = unix.InotifyRmWatch(fd, uint32(watch)) // it fails only if the watch has already ended
		}
	}
	if !<-complete {
		return all, err
	}
	return opened, err
}

// readOpened collects the paths in the events, until the root's watch ends. It gives up if events are lost.
func readOpened(events *os.File, folders map[int]string) (paths []string, complete bool) {
	opened, buffer := map[string]bool{}, make([]byte, 1<<16)
	for {
		n, err := events.Read(buffer)
		if err != nil {
			return nil, false
		}
		for rest := buffer[:n]; len(rest) > 0; {
			var e unix.InotifyEvent
			size, err := binary.Decode(rest, binary.NativeEndian, &e)
			if err != nil || e.Mask&unix.IN_Q_OVERFLOW != 0 {
				return nil, false
			}
			folder, name := folders[int(e.Wd)], bytes.TrimRight(rest[size:][:e.Len], "\x00")
			if e.Mask&unix.IN_IGNORED != 0 && folder == "." {
				return slices.Collect(maps.Keys(opened)), true
			}
			opened[path.Join(folder, string(name))] = true
			rest = rest[size+int(e.Len):]
		}
	}
}
