package kernel

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"
)

// pageBytes is the unit in which a power cut keeps or loses data.
const pageBytes = 4096

// dirtyPages has the unsynced changes to the content of each inode, the oldest first.
type dirtyPages map[uint64][]*before

// before is what a file had before the changes between the beginnings of two syncs.
type before struct {
	content
	syncing bool // so later changes are not part of it
	periods int  // of writeback that have passed
}

// content is the size of a file and some of its pages, by number. A hole is nil.
type content struct {
	size  int64
	pages map[int64][]byte
}

// beforeChange saves the pages of a range that is about to be written or, if clearing is set, to become a hole.
func (d dirtyPages) beforeChange(path string, stat *syscall.Stat_t, from, to int64, clearing bool) {
	all := d[stat.Ino]
	if len(all) == 0 || all[len(all)-1].syncing {
		all = append(all, &before{content: content{stat.Size, map[int64][]byte{}}})
		d[stat.Ino] = all
	}
	old := all[len(all)-1].content
	if start := from &^ (pageBytes - 1); clearing || !old.has(start, min(to, stat.Size)) {
		old.read(path, start, min(to, stat.Size))
	}
	for page := from / pageBytes; !clearing && page*pageBytes < to; page++ {
		if _, saved := old.pages[page]; !saved {
			old.pages[page] = nil
		}
	}
}

func (c content) has(from, to int64) bool {
	for page := from / pageBytes; page*pageBytes < to; page++ {
		if _, saved := c.pages[page]; !saved {
			return false
		}
	}
	return true
}

// read adds the pages of a range that it lacks, except for holes. The range begins with a page.
func (c content) read(path string, from, to int64) {
	if from >= to {
		return
	}
	fd, err := syscall.Open(path, syscall.O_RDONLY, 0)
	must(err)
	defer func() { must(syscall.Close(fd)) }()
	for at := from; at < to; at += pageBytes {
		if at, err = syscall.Seek(fd, at, unix.SEEK_DATA); err != nil || at >= to {
			return
		}
		if _, saved := c.pages[at/pageBytes]; !saved {
			c.pages[at/pageBytes] = make([]byte, pageBytes)
			_, err = syscall.Pread(fd, c.pages[at/pageBytes], at)
			must(err)
		}
	}
}

// write puts the pages and the size back, except for those for which kept returns true. It counts those pages.
func (c content) write(path string, mode fs.FileMode, kept func() bool) (count int, err error) {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, mode)
	if err != nil {
		return 0, err
	}
	size, err := f.Seek(0, unix.SEEK_END)
	if !kept() {
		size = c.size
	}
	for _, page := range slices.Sorted(maps.Keys(c.pages)) {
		if err != nil || kept() {
			continue
		}
		count++
		if c.pages[page] == nil {
			err = syscall.Fallocate(int(f.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, page*pageBytes, pageBytes)
		} else {
			_, err = f.WriteAt(c.pages[page], page*pageBytes)
		}
	}
	return count, errors.Join(err, f.Truncate(size), f.Close())
}

// beginSync returns what to call when the sync has ended.
func (d dirtyPages) beginSync(inode uint64) (synced func()) {
	if len(d[inode]) == 0 {
		return func() {}
	}
	last := d[inode][len(d[inode])-1]
	last.syncing = true
	return func() {
		if d[inode] = slices.Delete(d[inode], 0, slices.Index(d[inode], last)+1); len(d[inode]) == 0 {
			delete(d, inode)
		}
	}
}

// age lets one period of writeback pass.
func (d dirtyPages) age() {
	for inode, all := range d {
		for _, b := range all {
			b.periods++
		}
		if all[0].periods > writebackPeriods {
			delete(d, inode)
		}
	}
}

// move notes that a removed file is back, under another inode.
func (d dirtyPages) move(from, to uint64) {
	if all, dirty := d[from]; dirty {
		d[to] = all
	}
}

func (d dirtyPages) undo(folder string, kept func() bool) (lost []string, err error) {
	defer clear(d)
	err = eachFile(folder, func(path string, inode uint64) error {
		for _, b := range slices.Backward(d[inode]) {
			count, err := b.write(path, 0, kept)
			if err != nil {
				return err
			}
			lost = append(lost, fmt.Sprintf("%s: %d of %d pages, written since it had %d bytes", path, count, len(b.pages), b.size))
		}
		delete(d, inode) // it may have another name
		return nil
	})
	return lost, err
}

func eachFile(folder string, do func(path string, inode uint64) error) error {
	return filepath.WalkDir(folder, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() {
			return err
		}
		var stat syscall.Stat_t
		if err := syscall.Stat(path, &stat); err != nil {
			return err
		}
		return do(path, stat.Ino)
	})
}

func descriptorPath(fd int) string { return "/proc/self/fd/" + strconv.Itoa(fd) }
