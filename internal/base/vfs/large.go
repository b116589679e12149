package vfs

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
)

// largeFilesMax is the most files that a Large lies in.
const largeFilesMax = 4096

// Layout says in which files a [Large] lies. The zero value is one file, whatever its size.
type Layout struct {
	Span  uint64 // bytes that each file but the last has room for; whole pages
	Files uint32 // how many there are
}

// Large is a file of any size. It is one file for as long as the filesystem holds that. The
// first write that would make it too large ([ErrTooLarge]) divides it: what lies behind the
// largest file that there can be goes into others, NAME.1, NAME.2, … Nothing moves but a part
// of a page, so the first file goes on as it is, however large it has become.
//
// Which files there are is never read from the folder. Whoever owns the file keeps its
// [Layout] together with what it knows of the content, after [FS.SyncDir]: until then a
// crash leaves the file as it was, and files beside it that belong to nothing.
//
// Changes are made by one goroutine at a time; all else may be called concurrently. Only
// what was written may be read: the rest may be zeroes or [io.EOF].
type Large struct {
	fs    FS
	name  string
	mu    sync.Mutex // held while files are added
	parts atomic.Pointer[parts]

	sizeLimit func() uint64 // of the process
}

// parts are the files of a Large. They are never changed, but replaced by more.
type parts struct {
	span  int64 // 0: there is one file
	files []File
}

// CreateLarge makes an empty file. What an existing one holds is kept.
func CreateLarge(fsys FS, name string) (*Large, error) {
	file, err := fsys.Create(name)
	if err != nil {
		return nil, err
	}
	return newLarge(fsys, name, &parts{files: []File{file}}), nil
}

// OpenLarge opens a file as its layout describes it. All of its files have to be there.
func OpenLarge(fsys FS, name string, layout Layout) (*Large, error) {
	f := newLarge(fsys, name, &parts{span: int64(layout.Span)})
	for i := range max(1, int(layout.Files)) {
		file, err := fsys.Open(partName(name, i))
		if err != nil {
			return nil, errors.Join(err, f.Close())
		}
		f.parts.Load().files = append(f.parts.Load().files, file)
	}
	return f, nil
}

func newLarge(fsys FS, name string, p *parts) *Large {
	f := &Large{fs: fsys, name: name, sizeLimit: fileSizeLimit}
	f.parts.Store(p)
	return f
}

func partName(name string, i int) string {
	if i == 0 {
		return name
	}
	return name + "." + strconv.Itoa(i)
}

// Sound reports whether a file can have such a layout.
func (l Layout) Sound() bool {
	if l.Span == 0 {
		return l.Files == 0
	}
	return l.Span%pageSize == 0 && l.Span < 1<<62 && l.Files > 0 && l.Files <= largeFilesMax
}

// Layout returns in which files it lies at the moment.
func (f *Large) Layout() Layout {
	p := f.parts.Load()
	if p.span == 0 {
		return Layout{}
	}
	return Layout{uint64(p.span), uint32(len(p.files))}
}

// Names returns the names of its files.
func (f *Large) Names() []string {
	names := make([]string, len(f.parts.Load().files))
	for i := range names {
		names[i] = partName(f.name, i)
	}
	return names
}

// Link gives all of its files further names: those of a Large called name.
func (f *Large) Link(name string) error {
	for i, from := range f.Names() {
		if err := f.fs.Link(from, partName(name, i)); err != nil {
			return err
		}
	}
	return nil
}

// Linked reports whether it has another name, too.
func (f *Large) Linked() (bool, error) { return f.fs.Linked(f.name) }

// piece is the part of a range that one file holds.
type piece struct {
	file        File // nil: there is none yet
	off, length int64
}

// first returns the part of a range that the first of its files holds.
func (p *parts) first(off, length int64) piece {
	if p.span == 0 {
		return piece{p.files[0], off, length}
	}
	i, at := off/p.span, off%p.span
	out := piece{nil, at, min(length, p.span-at)}
	if i < int64(len(p.files)) {
		out.file = p.files[i]
	}
	return out
}

// each calls do with the files that hold a range, but for those that there are not.
func (f *Large) each(off, length int64, do func(piece) error) error {
	p := f.parts.Load()
	for length > 0 {
		part := p.first(off, length)
		if part.file != nil {
			if err := do(part); err != nil {
				return err
			}
		}
		off, length = off+part.length, length-part.length
	}
	return nil
}

// ReadAt implements [io.ReaderAt].
func (f *Large) ReadAt(p []byte, off int64) (n int, err error) {
	for all := f.parts.Load(); err == nil && n < len(p); {
		part := all.first(off+int64(n), int64(len(p)-n))
		if part.file == nil {
			return n, io.EOF
		}
		var some int
		some, err = part.file.ReadAt(p[n:n+int(part.length)], part.off)
		n += some
	}
	return n, err
}

// WriteAt implements [io.WriterAt].
func (f *Large) WriteAt(p []byte, off int64) (n int, err error) {
	for n < len(p) {
		part, err := f.room(off+int64(n), int64(len(p)-n))
		if err != nil {
			return n, err
		}
		some, err := part.file.WriteAt(p[n:n+int(part.length)], part.off)
		if again, err := f.divided(err); again {
			continue
		} else if err != nil {
			return n + some, err
		}
		n += some
	}
	return n, nil
}

// WriteVector writes pieces of data as [File] does.
func (f *Large) WriteVector(pieces [][]byte, off int64) error {
	length := int64(0)
	for _, p := range pieces {
		length += int64(len(p))
	}
	if part := f.parts.Load().first(off, length); part.file != nil && part.length == length {
		err := part.file.WriteVector(pieces, part.off)
		if again, err := f.divided(err); !again {
			return err
		}
	}
	for _, p := range pieces { // over the end of a file, or into a new one
		if _, err := f.WriteAt(p, off); err != nil {
			return err
		}
		off += int64(len(p))
	}
	return nil
}

// ZeroRange makes a range read as zeroes as [File] does.
func (f *Large) ZeroRange(off, length int64) error {
	for length > 0 {
		part, err := f.room(off, length)
		if err != nil {
			return err
		}
		err = part.file.ZeroRange(part.off, part.length)
		if again, err := f.divided(err); again {
			continue
		} else if err != nil {
			return err
		}
		off, length = off+part.length, length-part.length
	}
	return nil
}

// PunchHole gives the space of a range back as [File] does.
func (f *Large) PunchHole(off, length int64) error {
	return f.each(off, length, func(p piece) error { return p.file.PunchHole(p.off, p.length) })
}

// StartWriteback begins to write a range to the disk as [File] does.
func (f *Large) StartWriteback(off, length int64) {
	_ = f.each(off, length, func(p piece) error { p.file.StartWriteback(p.off, p.length); return nil }) // it fails nowhere
}

// AwaitWriteback waits for that as [File] does.
func (f *Large) AwaitWriteback(off, length int64) error {
	return f.each(off, length, func(p piece) error { return p.file.AwaitWriteback(p.off, p.length) })
}

// Sync makes what was written durable, but for the names of files that were added: see
// [Large.Layout]. After an error nothing is known about what is.
func (f *Large) Sync() error {
	for _, file := range f.parts.Load().files {
		if err := file.Sync(); err != nil {
			return err
		}
	}
	return nil
}

// Close closes all of its files.
func (f *Large) Close() error {
	var errs []error
	for _, file := range f.parts.Load().files {
		errs = append(errs, file.Close())
	}
	return errors.Join(errs...)
}

// room is first for a range that is written to: the file is made if it is not there.
func (f *Large) room(off, length int64) (piece, error) {
	p := f.parts.Load()
	part := p.first(off, length)
	if part.file != nil {
		return part, nil
	}
	if err := f.extend(int(min(off/p.span, largeFilesMax)) + 1); err != nil {
		return piece{}, err
	}
	return f.parts.Load().first(off, length), nil
}

// extend adds files until there are count of them.
func (f *Large) extend(count int) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	p := *f.parts.Load()
	if count > largeFilesMax {
		return fmt.Errorf("%w: %s would lie in more than %d files of %d bytes", ErrTooLarge, f.name, largeFilesMax, p.span)
	}
	p.files = p.files[:len(p.files):len(p.files)]
	for len(p.files) < count {
		file, err := f.fs.Create(partName(f.name, len(p.files)))
		if err != nil {
			return fmt.Errorf("add a file to %s: %w", f.name, err)
		}
		p.files = append(p.files, file)
		added := p
		f.parts.Store(&added)
	}
	return nil
}

// divided decides what to do about the error of a write: if the one file that there was
// cannot grow, it gets others beside it, and again says that the write is to be repeated.
func (f *Large) divided(err error) (again bool, _ error) {
	if !errors.Is(err, ErrTooLarge) {
		return false, err
	}
	if limited := f.limited(); limited != nil || f.parts.Load().span != 0 {
		return false, cmp.Or(limited, err)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	first := f.parts.Load().files[0]
	size, err := first.Size()
	if err != nil {
		return false, err
	}
	second, err := f.fs.Create(partName(f.name, 1))
	if err != nil {
		return false, fmt.Errorf("add a file to %s: %w", f.name, err)
	}
	span, err := largest(second)
	if err != nil {
		return false, errors.Join(fmt.Errorf("find out how large files can be beside %s: %w", f.name, err), second.Close())
	}
	span = max(span, size/pageSize*pageSize) // a limit may have been lowered
	if rest := make([]byte, max(0, size-span)); len(rest) > 0 {
		if _, err = first.ReadAt(rest, span); err == nil {
			_, err = second.WriteAt(rest, 0)
		}
		if err != nil {
			return false, fmt.Errorf("divide %s: %w", f.name, err)
		}
	}
	f.parts.Store(&parts{span, []File{first, second}})
	return true, nil
}

// largest returns how large a file can become, in whole pages. The file is empty, and stays
// so.
func largest(f File) (int64, error) {
	can, cannot := int64(0), int64(1<<62/pageSize) // pages
	for cannot-can > 1 {
		pages := can + (cannot-can)/2
		switch err := f.Truncate(pages * pageSize); {
		case err == nil:
			can = pages
		case errors.Is(err, ErrTooLarge):
			cannot = pages
		default:
			return 0, err
		}
	}
	if err := f.Truncate(0); err != nil {
		return 0, err
	}
	if can == 0 {
		return 0, ErrTooLarge
	}
	return can * pageSize, nil
}

// CheckLarge reports whether a [Large] in a folder could have a size in bytes; if not, the
// error is an [ErrTooLarge] that names the limit. Whatever else goes wrong says nothing of
// that, and is left for whoever makes the file.
func CheckLarge(fsys FS, dir string, size uint64) error {
	name := filepath.Join(dir, "probe")
	f, err := fsys.Create(name)
	if err != nil {
		return nil
	}
	defer func() { _, _ = f.Close(), fsys.Remove(name) }() // an empty file that nobody looks at
	if err := f.Truncate(int64(size)); !errors.Is(err, ErrTooLarge) {
		return nil
	}
	span, err := largest(f)
	if errors.Is(err, ErrTooLarge) || err == nil && size > uint64(span)*largeFilesMax {
		return fmt.Errorf("%w: %d bytes in %s, and %d such files hold less than %d bytes", ErrTooLarge, span, dir, largeFilesMax, size)
	}
	return nil
}
