package vfs

import (
	"errors"
	"fmt"
	"io"
	"math"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
)

// largeFilesMax is the most files that a Large may consist of.
const largeFilesMax = 4096

// Layout describes the files of a [Large]. The zero value is one file of any size.
type Layout struct {
	Span  uint64 // capacity of each file but the last, in bytes; whole pages
	Files uint32 // number of files
}

// Large is a file of any size. It is a single file for as long as the filesystem allows. The first write that would
// make it too large ([ErrTooLarge]) splits it: data beyond the largest possible file goes into further files, NAME.1,
// NAME.2, … At most a part of a page moves, so the first file stays as it is, however large it has become.
//
// The set of files is never read from the folder. The caller stores the [Layout] together with its own metadata about
// the content, after [FS.SyncDir]. Until then a crash leaves the file as it was, plus orphaned files next to it.
//
// One goroutine at a time may make changes; all other methods may be called concurrently. Only written ranges may be
// read: the rest may return zeroes or [io.EOF].
type Large struct {
	fs    FS
	name  string
	mu    sync.Mutex // held while files are added
	parts atomic.Pointer[parts]

	sizeLimit func() uint64 // of the process
}

// parts are the files of a Large. A parts value is immutable, and is replaced when files are added.
type parts struct {
	span  int64 // 0: there is at most one file
	files []File
}

// NewLarge returns an empty Large without a file. Its first write creates one, or takes over an existing one with its
// content. Until then no method uses the filesystem.
func NewLarge(fsys FS, name string) *Large { return newLarge(fsys, name, &parts{}) }

// OpenLarge opens a large file, which may be split over several underlying files: NAME, NAME.1, NAME.2 and so on.
// layout gives their number and their capacity, and its zero value means a single file. All underlying files must
// exist.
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

// Valid reports whether a [Large] can have this layout. The layout must either be zero, which means a single file, or
// describe a permitted number of files that each hold a whole number of pages (Span).
func (l Layout) Valid() bool {
	if l.Span == 0 {
		return l.Files == 0
	}
	return l.Span%pageSize == 0 && l.Span < 1<<62 && l.Files > 0 && l.Files <= largeFilesMax
}

// Layout returns how the content is split over underlying files at present. The result is zero if the content is not
// split.
func (f *Large) Layout() Layout {
	p := f.parts.Load()
	if p.span == 0 {
		return Layout{}
	}
	return Layout{Span: uint64(p.span), Files: uint32(len(p.files))}
}

// Names returns the names of the underlying files.
func (f *Large) Names() []string {
	names := make([]string, len(f.parts.Load().files))
	for i := range names {
		names[i] = partName(f.name, i)
	}
	return names
}

// Exists reports whether it has a file: it was opened, or has been written to.
func (f *Large) Exists() bool { return len(f.parts.Load().files) > 0 }

// Link gives the large file a second name, by creating a hard link to each of its underlying files. It fails if one of
// those open files was replaced on the disk, because the new link would then lead to the wrong content. After an error,
// the caller must remove the links that were already created.
func (f *Large) Link(name string) error {
	for i, file := range f.parts.Load().files {
		from := partName(f.name, i)
		to := partName(name, i)
		if err := f.fs.Link(from, to); err != nil {
			return err
		}
		if open, ok := file.(*boundedFile); ok && open.detachedFrom(to) {
			return fmt.Errorf("%s was replaced while in use: try again when it is restored", from)
		}
	}
	return nil
}

// Linked reports whether the content is shared with another name. That is so if the first underlying file has a further
// hard link, or if this process has the same file open a second time, perhaps through a link that was deleted since.
func (f *Large) Linked() (bool, error) {
	if !f.Exists() {
		return false, nil
	}
	if open, ok := f.parts.Load().files[0].(*boundedFile); ok && open.heldElsewhere() {
		return true, nil
	}
	return f.fs.Linked(f.name)
}

// Gap is the bytes [From, To) of a [Large] that lie beyond the end of one of its files.
type Gap struct{ From, To uint64 }

// Gaps returns the ranges of the large file that lie beyond the end of an underlying file, in order. A read of such a
// range returns [io.EOF]. Each underlying file holds span bytes of the content, but may be shorter than that. The last
// gap begins at the end of the last file, and reaches to [math.MaxUint64].
func (f *Large) Gaps() (gaps []Gap, _ error) {
	p := f.parts.Load()
	end := uint64(0)
	for i, file := range p.files {
		size, err := file.Size()
		if err != nil {
			return nil, err
		}
		start := uint64(i) * uint64(p.span)
		if end < start {
			gaps = append(gaps, Gap{end, start})
		}
		end = start + uint64(size)
	}
	return append(gaps, Gap{end, math.MaxUint64}), nil
}

// piece is the part of a range that is in one file.
type piece struct {
	file        File // nil: the file does not exist yet
	off, length int64
}

// first returns the first piece of a range of a large file: the underlying file in which the range begins, and the
// offset and length of the range within that file. Each underlying file holds p.span bytes, and a span of zero means a
// single file of any size. The piece's file is nil if that file does not exist yet.
func (p *parts) first(off, length int64) piece {
	i := int64(0)
	out := piece{off: off, length: length}
	if p.span != 0 {
		i = off / p.span
		out.off = off % p.span
		out.length = min(length, p.span-out.off)
	}
	if i < int64(len(p.files)) {
		out.file = p.files[i]
	}
	return out
}

// each splits a range into pieces that each lie in one underlying file, and calls do for every piece whose file exists.
// It stops at the first error.
func (f *Large) each(off, length int64, do func(piece) error) error {
	p := f.parts.Load()
	for length > 0 {
		part := p.first(off, length)
		if part.file != nil {
			if err := do(part); err != nil {
				return err
			}
		}
		off += part.length
		length -= part.length
	}
	return nil
}

// ReadAt implements [io.ReaderAt].
func (f *Large) ReadAt(p []byte, off int64) (int, error) { return f.read(p, off, File.ReadAt) }

// read fills p from the offset off, by calling readAt for each underlying file that holds a part of the range. It
// returns [io.EOF] where such a file does not exist.
func (f *Large) read(p []byte, off int64, readAt func(File, []byte, int64) (int, error)) (n int, err error) {
	for all := f.parts.Load(); err == nil && n < len(p); {
		part := all.first(off+int64(n), int64(len(p)-n))
		if part.file == nil {
			return n, io.EOF
		}
		var some int
		some, err = readAt(part.file, p[n:n+int(part.length)], part.off)
		n += some
	}
	return n, err
}

// WriteAt implements [io.WriterAt]. It divides the write among the underlying files, and creates those that are
// missing. If the only file cannot grow large enough, WriteAt adds a second file and repeats the write.
func (f *Large) WriteAt(p []byte, off int64) (n int, err error) {
	for n < len(p) {
		part, err := f.firstForWrite(off+int64(n), int64(len(p)-n))
		if err != nil {
			return n, err
		}
		some, err := part.file.WriteAt(p[n:n+int(part.length)], part.off)
		again, err := f.splitIfTooLarge(err)
		if again {
			continue
		}
		if err != nil {
			return n + some, err
		}
		n += some
	}
	return n, nil
}

// WriteVector writes pieces of data contiguously from the offset off. If the whole range lies in one existing
// underlying file, that file gets all pieces at once. Otherwise, or if that file turns out to be unable to grow large
// enough, the pieces are written one by one.
func (f *Large) WriteVector(pieces [][]byte, off int64) error {
	length := int64(0)
	for _, p := range pieces {
		length += int64(len(p))
	}
	part := f.parts.Load().first(off, length)
	if inOneFile := part.file != nil && part.length == length; inOneFile {
		err := part.file.WriteVector(pieces, part.off)
		if again, err := f.splitIfTooLarge(err); !again {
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

// ZeroRange makes a range read as zeroes, and keeps space allocated for it. It creates the underlying files that are
// missing. If the only file cannot grow large enough, ZeroRange adds a second file and tries again.
func (f *Large) ZeroRange(off, length int64) error {
	for length > 0 {
		part, err := f.firstForWrite(off, length)
		if err != nil {
			return err
		}
		err = part.file.ZeroRange(part.off, part.length)
		again, err := f.splitIfTooLarge(err)
		if again {
			continue
		}
		if err != nil {
			return err
		}
		off += part.length
		length -= part.length
	}
	return nil
}

// PunchHole frees the space of a range as [File] does.
func (f *Large) PunchHole(off, length int64) error {
	return f.each(off, length, func(p piece) error { return p.file.PunchHole(p.off, p.length) })
}

// StartWriteback begins to write a range to the disk as [File] does.
func (f *Large) StartWriteback(off, length int64) {
	_ = f.each(off, length, func(p piece) error { // the callback never fails
		p.file.StartWriteback(p.off, p.length)
		return nil
	})
}

// AwaitWriteback waits for the writeback of a range as [File] does.
func (f *Large) AwaitWriteback(off, length int64) error {
	return f.each(off, length, func(p piece) error { return p.file.AwaitWriteback(p.off, p.length) })
}

// Sync makes the content of all underlying files durable. It does not make the names of newly created files durable,
// which [Large.SyncNames] does. After an error, it is unknown which writes are durable.
func (f *Large) Sync() error {
	for _, file := range f.parts.Load().files {
		if err := file.Sync(); err != nil {
			return err
		}
	}
	return nil
}

// SyncNames makes the names of its files durable.
func (f *Large) SyncNames() error { return f.fs.SyncDir(filepath.Dir(f.name)) }

// Close closes all underlying files.
func (f *Large) Close() error {
	var errs []error
	for _, file := range f.parts.Load().files {
		errs = append(errs, file.Close())
	}
	return errors.Join(errs...)
}

// firstForWrite returns the first piece of a range that is about to be written: the part that lies in the underlying
// file where the range begins. If that file does not exist yet, firstForWrite creates it, and all missing files before
// it. Each file holds span bytes, and a span of zero means a single file.
func (f *Large) firstForWrite(off, length int64) (piece, error) {
	p := f.parts.Load()
	part := p.first(off, length)
	if part.file != nil {
		return part, nil
	}
	count := 1
	if p.span != 0 {
		count += int(min(off/p.span, largeFilesMax))
	}
	if err := f.extend(count); err != nil {
		return piece{}, err
	}
	return f.parts.Load().first(off, length), nil
}

// extend creates further underlying files until the large file has count of them. It returns [ErrTooLarge] if count
// exceeds largeFilesMax.
func (f *Large) extend(count int) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	p := *f.parts.Load()
	if count > largeFilesMax {
		return fmt.Errorf("%w: %s would need more than %d files of %d bytes", ErrTooLarge, f.name, largeFilesMax, p.span)
	}
	p.files = p.files[:len(p.files):len(p.files)] // so that append copies: readers may still use the old parts
	for len(p.files) < count {
		file, err := f.fs.Create(partName(f.name, len(p.files)))
		if err != nil {
			return fmt.Errorf("create a file of %s: %w", f.name, err)
		}
		p.files = append(p.files, file)
		added := p
		f.parts.Store(&added)
	}
	return nil
}

// splitIfTooLarge handles err, the result of a write. If the write failed because the only underlying file cannot grow
// that large, splitIfTooLarge adds a second file, and returns again = true: the caller must repeat the write. The
// largest possible file size then becomes the span, the number of bytes that each underlying file holds. In all other
// cases, again is false, and the returned error is either err or the reason why no file could be added.
func (f *Large) splitIfTooLarge(err error) (again bool, _ error) {
	if !errors.Is(err, ErrTooLarge) {
		return false, err
	}
	if limitErr := f.checkSizeLimit(); limitErr != nil {
		return false, limitErr
	}
	if f.parts.Load().span != 0 { // it is split already
		return false, err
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
	span, err := probeSizeMax(second)
	if err != nil {
		return false, errors.Join(fmt.Errorf("find the largest file size for %s: %w", f.name, err), second.Close())
	}

	span = max(span, size/pageSize*pageSize) // the first file may have grown under a higher size limit
	// What the first file has beyond the span, less than a page, is copied to the second.
	if rest := make([]byte, max(0, size-span)); len(rest) > 0 {
		if _, err = first.ReadAt(rest, span); err == nil {
			_, err = second.WriteAt(rest, 0)
		}
		if err != nil {
			return false, fmt.Errorf("divide %s: %w", f.name, err)
		}
	}
	f.parts.Store(&parts{span: span, files: []File{first, second}})
	return true, nil
}

// probeSizeMax returns how large a file can become, rounded down to whole pages. f must be empty, and is left empty.
func probeSizeMax(f File) (int64, error) {
	// A binary search between a number of pages that the file can have, and one that it cannot.
	can := int64(0)
	cannot := int64(1 << 62 / pageSize)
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

// CheckLarge returns an [ErrTooLarge] that names the limit if a [Large] in dir cannot reach size bytes. It tests that
// with a temporary file. It ignores other errors: they do not concern the size, and recur when the file is created.
func CheckLarge(fsys FS, dir string, size uint64) error {
	name := filepath.Join(dir, "probe")
	f, err := fsys.Create(name)
	if err != nil {
		return nil
	}
	defer func() { // the probe file is empty and unused
		_ = f.Close()
		_ = fsys.Remove(name)
	}()
	if err := f.Truncate(int64(size)); !errors.Is(err, ErrTooLarge) {
		return nil
	}

	// One file cannot have the size, so check whether largeFilesMax files can.
	span, err := probeSizeMax(f)
	if errors.Is(err, ErrTooLarge) || (err == nil && size > uint64(span)*largeFilesMax) {
		return fmt.Errorf("%w: %d bytes in %s, and %d such files hold less than %d bytes", ErrTooLarge, span, dir, largeFilesMax, size)
	}
	return nil
}

// spanMin is the smallest file size limit of a process under which a [Large] is split. The size of its parts is
// permanent, so it must not be derived from a limit that is too low for the process to work at all.
const spanMin = 16 << 20

// fileSizeLimit returns how large this process may make a file.
func fileSizeLimit() uint64 {
	var limit syscall.Rlimit
	if syscall.Getrlimit(syscall.RLIMIT_FSIZE, &limit) != nil {
		return math.MaxUint64
	}
	return limit.Cur
}

// sizeLimitError means that the process's file size limit is below the size that a file has or needs. Unlike
// [ErrTooLarge], the condition ends when an operator raises the limit, so it counts as a full disk.
type sizeLimitError struct {
	name  string
	limit uint64
}

// Error implements error.
func (e *sizeLimitError) Error() string {
	return fmt.Sprintf("%s cannot be written beyond the file size limit of the process, %d bytes: raise it with prlimit --fsize",
		e.name, e.limit)
}

// Is matches [syscall.ENOSPC].
func (*sizeLimitError) Is(target error) bool { return target == syscall.ENOSPC }

// checkSizeLimit is called after a write has failed as too large. It returns a [*sizeLimitError] if the cause is the
// file size limit of the process, and splitting the content over more files would not help. Content that is split
// already needs a limit of at least its span, the fixed capacity of each file. A single file needs a limit of at least
// its present size, and of at least spanMin, the smallest capacity that a split may choose.
func (f *Large) checkSizeLimit() error {
	p := f.parts.Load()
	limit := f.sizeLimit()
	needs := p.span
	if needs == 0 {
		size, _ := p.files[0].Size() // the split gets the same error, and reports it
		needs = max(size, spanMin)
	}
	if limit < uint64(needs) {
		return &sizeLimitError{f.name, limit}
	}
	return nil
}
