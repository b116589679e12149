package natsd

import (
	"os"
)

// pinnedMax is how many block files all streams together may have pinned. That covers a trim of 1 GiB.
const pinnedMax = 128

// PinOldest keeps a stream's oldest block files open until release is called. It is meant to surround a purge.
//
// The server deletes blocks under the stream's lock, and a file system takes milliseconds to free each one, so appends
// would wait for a tenth of a second or more. But it frees a file only when that is closed, which then happens in
// release. Blocks that cannot be pinned are just deleted as usual.
func (s *Server) PinOldest(stream string) (release func()) {
	b := s.files.stream(stream)
	blocks, _ := b.list()
	var pinned []*os.File
	for _, n := range blocks {
		file := s.files.pin(b.path(n))
		if file == nil {
			break
		}
		pinned = append(pinned, file)
	}
	return func() {
		for _, file := range pinned {
			_ = file.Close() // it was opened read-only
			s.files.pinned.Add(-1)
		}
	}
}

// pin opens a file and counts it. It returns nil if that fails, or too many are pinned.
func (f *streamFiles) pin(name string) *os.File {
	if f.pinned.Add(1) <= pinnedMax {
		if file, err := os.Open(name); err == nil {
			return file
		}
	}
	f.pinned.Add(-1)
	return nil
}
