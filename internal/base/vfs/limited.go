package vfs

// Limited is a filesystem with a maximum file size. It is for tests.
type Limited struct {
	FS
	sizeMax int64 // bytes
}

// NewLimited wraps a filesystem so that no file grows beyond most bytes. As on Linux, a write across the limit fails
// after writing the part before it.
func NewLimited(fsys FS, most int64) *Limited { return &Limited{fsys, most} }

// Open implements [FS].
func (l *Limited) Open(name string) (File, error) { return l.wrap(l.FS.Open(name)) }

// Create implements [FS].
func (l *Limited) Create(name string) (File, error) { return l.wrap(l.FS.Create(name)) }

func (l *Limited) wrap(file File, err error) (File, error) {
	if err != nil {
		return nil, err
	}
	return &limitedFile{file, l.sizeMax}, nil
}

type limitedFile struct {
	File
	sizeMax int64
}

func (f *limitedFile) WriteAt(p []byte, off int64) (int, error) {
	if off+int64(len(p)) <= f.sizeMax {
		return f.File.WriteAt(p, off)
	}
	n, err := f.File.WriteAt(p[:max(0, f.sizeMax-off)], off)
	if err != nil {
		return n, err
	}
	return n, ErrTooLarge
}

func (f *limitedFile) WriteVector(pieces [][]byte, off int64) error {
	for _, p := range pieces {
		if _, err := f.WriteAt(p, off); err != nil {
			return err
		}
		off += int64(len(p))
	}
	return nil
}

func (f *limitedFile) Truncate(size int64) error {
	if size > f.sizeMax {
		return ErrTooLarge
	}
	return f.File.Truncate(size)
}

func (f *limitedFile) ZeroRange(off, length int64) error {
	if off+length > f.sizeMax {
		return ErrTooLarge
	}
	return f.File.ZeroRange(off, length)
}
