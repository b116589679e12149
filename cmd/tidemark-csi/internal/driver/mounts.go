package driver

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"tidemark/internal/volume"
)

// folderMode is the mode that the kubelet gives to the folders of mounts.
const folderMode = 0o750

// mountsOf returns the mounts of a device's file system, and the binds of its device file.
func mountsOf(device string) ([]volume.Mount, error) {
	var file unix.Stat_t
	if err := unix.Stat(device, &file); err != nil {
		return nil, &fs.PathError{Op: "stat", Path: device, Err: err}
	}
	all, err := volume.ReadMounts("self")
	return slices.DeleteFunc(all, func(m volume.Mount) bool {
		// The kernel lists a bind under the file system that holds the device file, with that file as its root.
		bound := m.Device == uint64(file.Dev) && filepath.Base(m.Root) == filepath.Base(device)
		return !bound && m.Device != uint64(file.Rdev)
	}), err
}

// split returns the mount at path, or nil if there is none, and all mounts at other paths.
func split(mounts []volume.Mount, path string) (at *volume.Mount, others []volume.Mount) {
	path = filepath.Clean(path)
	if parent, err := filepath.EvalSymlinks(filepath.Dir(path)); err == nil { // the kernel lists real paths
		path = filepath.Join(parent, filepath.Base(path))
	}
	for _, m := range mounts {
		if m.Target == path {
			at = &m
		} else {
			others = append(others, m)
		}
	}
	return at, others
}

// bind creates target, and bind-mounts source there. source is a folder or a device file.
func bind(source, target string, readOnly bool) error {
	info, err := os.Stat(source)
	if err != nil {
		return err
	}
	if info.IsDir() {
		err = os.Mkdir(target, folderMode)
	} else {
		var file *os.File
		if file, err = os.OpenFile(target, os.O_CREATE|os.O_EXCL, 0o600); err == nil {
			err = file.Close()
		}
	}
	if err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	if err := bindMount(source, target, readOnly); err != nil {
		return fmt.Errorf("bind %s to %s: %w", source, target, err)
	}
	return nil
}
