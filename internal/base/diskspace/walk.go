package diskspace

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
)

// File is a file or a folder with the space that it really takes.
type File struct {
	Path  string
	Bytes uint64
	// Inode is set only for a file that has further names.
	Inode uint64
}

// Walk calls each for path and for every file and folder below it, with the space that the file takes on the disk, as
// du counts it. If path itself is a symbolic link, perhaps to another disk, Walk follows it. It follows no other link.
// It skips the files that disappear meanwhile or may not be read.
func Walk(ctx context.Context, path string, each func(File)) error {
	return walk(ctx, path, os.Stat, each)
}

// statBlockBytes is the unit of st_blocks.
const statBlockBytes = 512

// walk calls each for path and, recursively, for everything below it. stat describes path itself, and so decides
// whether a symbolic link there is followed. Links below path are never followed.
func walk(ctx context.Context, path string, stat func(string) (fs.FileInfo, error), each func(File)) error {
	file, isFolder, err := describe(path, stat)
	if err != nil {
		return unlessSkipped(err)
	}
	each(file)
	if !isFolder {
		return nil
	}

	entries, err := list(path)
	if err != nil {
		return err
	}
	for _, entry := range entries {
		if err := ctx.Err(); err != nil {
			return err
		}
		if err := walk(ctx, entry, os.Lstat, each); err != nil {
			return err
		}
	}
	return nil
}

// describe returns the space that a file or a folder itself takes on the disk. It sets the inode only for a file with
// several hard links, so that the caller can count such a file once.
func describe(path string, stat func(string) (fs.FileInfo, error)) (_ File, isFolder bool, _ error) {
	info, err := stat(path)
	if err != nil {
		return File{}, false, err
	}
	file := File{Path: path}
	if s, ok := info.Sys().(*syscall.Stat_t); ok {
		file.Bytes = uint64(s.Blocks) * statBlockBytes
		if s.Nlink > 1 && !info.IsDir() {
			file.Inode = s.Ino
		}
	}
	return file, info.IsDir(), nil
}

// unlessSkipped returns nil for the errors of a file that is gone or may not be read, and wraps any other.
func unlessSkipped(err error) error {
	if err == nil || errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission) {
		return nil
	}
	return fmt.Errorf("measure files: %w", err)
}

// List returns the paths in a folder, sorted, and the bytes that the folder itself takes. Like [Walk], it skips a
// folder that is gone or may not be read, without an error.
func List(folder string) (paths []string, bytes uint64, err error) {
	self, _, err := describe(folder, os.Stat)
	if err != nil {
		return nil, 0, unlessSkipped(err)
	}
	paths, err = list(folder)
	return paths, self.Bytes, err
}

func list(folder string) (paths []string, err error) {
	entries, err := os.ReadDir(folder)
	for _, entry := range entries {
		paths = append(paths, filepath.Join(folder, entry.Name()))
	}
	return paths, unlessSkipped(err)
}
