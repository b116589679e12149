//go:build !linux

package bucket

import (
	"fmt"
	"io/fs"

	"golang.org/x/sys/unix"

	"tidemark/internal/feature/backup/repo"
)

// placeOf identifies a folder by its device and inode.
func placeOf(dir string, _ bool) (repo.Place, error) {
	var s unix.Stat_t
	if err := unix.Stat(dir, &s); err != nil {
		return repo.Place{}, &fs.PathError{Op: "stat", Path: dir, Err: err}
	}
	return repo.Place{Folder: fmt.Sprint("-", s.Ino), Mount: fmt.Sprint(s.Dev)}, nil
}

func keepsInodes(string) bool { return true }

// Automounted implements [repo.Removable].
func (*folder) Automounted() bool { return false }
