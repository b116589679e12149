package vfs

import (
	"errors"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
)

// statter is an open file of the operating system, or a lock on one.
type statter interface{ Stat() (fs.FileInfo, error) }

// Detached reports whether an open file or a held lock has lost its name: it was deleted or moved, or another file has
// taken its place. An error such as EIO proves nothing, so the result is then false.
func Detached(name string, open any) bool {
	file, ok := open.(statter)
	if !ok {
		return false
	}
	held, err := file.Stat()
	if err != nil {
		return false
	}
	named, err := os.Stat(name)
	return isAbsent(err) || (err == nil && !os.SameFile(held, named))
}

func isAbsent(err error) bool {
	return errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR)
}

// Tracker is a filesystem that remembers the files which are open through it, so that it can find those that have lost
// their names, and write them again. It tracks files only on top of a [Bounded].
type Tracker struct {
	FS

	mu   sync.Mutex // taken last
	open map[*boundedFile]struct{}
}

// Track returns a [Tracker] on top of fsys, which remembers the files that are opened through it. If fsys is itself a
// Tracker, the new Tracker wraps the filesystem below fsys, so that each file belongs to only one Tracker.
func Track(fsys FS) *Tracker {
	if other, ok := fsys.(*Tracker); ok {
		fsys = other.FS
	}
	return &Tracker{FS: fsys, open: map[*boundedFile]struct{}{}}
}

// Open implements [FS].
func (t *Tracker) Open(name string) (File, error) { return t.add(t.FS.Open(name)) }

// Create implements [FS].
func (t *Tracker) Create(name string) (File, error) { return t.add(t.FS.Create(name)) }

// add tracks the file that Open or Create has returned, and passes their results on.
func (t *Tracker) add(file File, err error) (File, error) {
	if f, ok := file.(*boundedFile); ok {
		t.mu.Lock()
		defer t.mu.Unlock()
		f.tracker = t
		t.open[f] = struct{}{}
	}
	return file, err
}

// forget is called for a file that is closed. t may be nil.
func (t *Tracker) forget(f *boundedFile) {
	if t != nil {
		t.mu.Lock()
		defer t.mu.Unlock()
		delete(t.open, f)
	}
}

// Files returns the open files, sorted by name. It makes no system call.
func (t *Tracker) Files() []Tracked {
	t.mu.Lock()
	defer t.mu.Unlock()
	all := make([]Tracked, 0, len(t.open))
	for f := range maps.Keys(t.open) {
		all = append(all, Tracked{f})
	}
	slices.SortFunc(all, func(a, b Tracked) int { return strings.Compare(a.Name(), b.Name()) })
	return all
}

// Tracked is a file that is open through a [Tracker].
type Tracked struct{ f *boundedFile }

// Name returns the name under which the file was opened.
func (t Tracked) Name() string { return t.f.name }

// Detached is [Detached] for the file, also if it has no descriptor at present.
func (t Tracked) Detached() bool { return t.f.detachedFrom(t.f.name) }

// detachedFrom reports whether name no longer leads to this file, because the name was deleted or now belongs to
// another file. If the file's descriptor is closed for the moment, detachedFrom compares the device and inode that the
// last descriptor had.
func (f *boundedFile) detachedFrom(name string) bool {
	f.mu.RLock()
	defer f.mu.RUnlock()
	if f.handle != nil || f.closed {
		return Detached(name, f.descriptor())
	}
	named, err := os.Stat(name)
	if err != nil {
		return isAbsent(err)
	}
	stat := statOf(named)
	return f.id.differs(fileID{device: stat.Dev, inode: stat.Ino})
}

// fileID identifies a file of the operating system, whatever its names. It is zero for any other.
type fileID struct{ device, inode uint64 }

// differs reports whether the two are known to be different files.
func (id fileID) differs(other fileID) bool {
	return id != other && id != fileID{} && other != fileID{}
}

// idOf returns the id of an open file; zero if it is not known.
func idOf(handle File) fileID {
	if file, ok := handle.(statter); ok {
		if info, err := file.Stat(); err == nil {
			return fileID{statOf(info).Dev, statOf(info).Ino}
		}
	}
	return fileID{}
}

// countHolder adds change to the number of descriptors that are open for one file on the disk, under any of its names.
func (b *Bounded) countHolder(id fileID, change int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.holders[id] += change
	if b.holders[id] == 0 {
		delete(b.holders, id)
	}
}

// heldElsewhere reports whether the same file on the disk has another open descriptor in the [Bounded] filesystem, for
// example through a hard link. It reports false if the file's device and inode are unknown.
func (f *boundedFile) heldElsewhere() bool {
	f.mu.RLock()
	defer f.mu.RUnlock()
	f.fs.mu.Lock()
	defer f.fs.mu.Unlock()
	others := f.fs.holders[f.id]
	if f.handle != nil {
		others--
	}
	return others > 0 && f.id != fileID{}
}

// Allocated returns the bytes that the file takes on the disk, or zero if that is not known.
func (t Tracked) Allocated() uint64 {
	t.f.mu.RLock()
	defer t.f.mu.RUnlock()
	if file, ok := t.f.descriptor().(statter); ok {
		if info, err := file.Stat(); err == nil {
			return uint64(statOf(info).Blocks) * 512
		}
	}
	return 0
}

// descriptor returns the underlying open file, or nil if the descriptor is closed at present. While the file is being
// copied to a new file, the result is the original. The caller holds f.mu.
func (f *boundedFile) descriptor() File {
	if m, ok := f.handle.(*mirror); ok {
		return m.File
	}
	return f.handle
}

func statOf(info fs.FileInfo) *syscall.Stat_t {
	return info.Sys().(*syscall.Stat_t) //nolint:errcheck // it is one on every system that this package is built for
}

// LinkCount returns how many names a file of the operating system has, or zero if that is not known.
func LinkCount(name string) int {
	info, err := os.Stat(name)
	if err != nil {
		return 0
	}
	return int(statOf(info).Nlink)
}
