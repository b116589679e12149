package store

import (
	"errors"
	"fmt"
	"io"
	"os"

	"tidemark/internal/base/vfs"
)

// fileStamp is what every transaction changes in a bbolt file: its size, and the records of its two meta pages.
type fileStamp struct {
	size  int64
	metas [2][metaLength]byte
}

// stampOf returns the size and the meta pages of a bbolt file, which every transaction changes. It reads the file
// directly rather than through bbolt, because bbolt panics with its locks held if it finds no valid meta page.
func stampOf(file *os.File) (s fileStamp, err error) {
	info, err := file.Stat()
	if err != nil {
		return s, fmt.Errorf("read metadata: %w", err)
	}
	s.size = info.Size()
	for page := range s.metas {
		off := int64(page*os.Getpagesize() + pageHeader)
		if _, err := file.ReadAt(s.metas[page][:], off); err != nil && !errors.Is(err, io.EOF) {
			return s, fmt.Errorf("read metadata: %w", err)
		}
	}
	return s, nil
}

// checkUnchanged returns an error if the file is not as the last transaction has left it. The caller holds mu.
func (m *metadata) checkUnchanged() error {
	if m.broken != nil {
		return m.broken
	}
	now, err := stampOf(m.file)
	if err == nil && now != m.stamp {
		m.broken = corrupt("metadata %s were overwritten while they were open", m.file.Name())
		return m.broken
	}
	return err
}

// lost reports whether the metadata file was deleted or replaced while it was open, or can no longer be used because it
// was overwritten or a transaction has panicked.
func (m *metadata) lost() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	_ = m.checkUnchanged() // an error that does not break it proves nothing
	return m.broken != nil || vfs.Detached(m.file.Name(), m.file)
}

// restore writes the metadata file again from its open descriptor if it was deleted or replaced, and continues with the
// new file. It calls vacate to move away any other file that has taken the name.
func (m *metadata) restore(fsys vfs.FS, vacate func() error) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	path := m.file.Name()
	if err := m.checkUnchanged(); err != nil || !vfs.Detached(path, m.file) {
		return err
	}
	if err := vfs.RewriteIdle(fsys, path, m.file, vacate); err != nil {
		return err
	}
	fresh, err := openMetadata(path, readWrite)
	if err != nil {
		return err
	}
	_ = catchCorruption("close metadata", m.db.Close) // nothing depends on it any more
	m.db = fresh.db
	m.file = fresh.file
	m.stamp = fresh.stamp
	return nil
}
