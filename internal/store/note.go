package store

import (
	"encoding/binary"
	"io"
	"path/filepath"

	"github.com/cespare/xxhash/v2"

	"tidemark/internal/base/vfs"
)

// markerFile is a small file next to the metadata that is overwritten in place. It holds some numbers and their XXH64
// checksum, eight bytes each, little endian. A torn marker counts as missing.
type note struct {
	fs        vfs.FS
	dir, name string
	file      vfs.File // nil until it is opened or created
}

func encodeNote(numbers ...uint64) []byte {
	b := make([]byte, 0, noteSize(len(numbers)))
	for _, v := range numbers {
		b = binary.LittleEndian.AppendUint64(b, v)
	}
	return binary.LittleEndian.AppendUint64(b, xxhash.Sum64(b))
}

func noteSize(numbers int) int { return 8 * (numbers + 1) }

// open opens the file, if there is one.
func (n *note) open() error {
	path := filepath.Join(n.dir, n.name)
	if there, err := n.fs.Exists(path); err != nil || !there {
		return err
	}
	file, err := n.fs.Open(path)
	if err == nil {
		n.file = file
	}
	return err
}

// create opens the file unless it is open, and creates it if necessary.
func (n *note) create() error {
	if n.file != nil {
		return nil
	}
	file, err := n.fs.Create(filepath.Join(n.dir, n.name))
	if err == nil {
		n.file = file
	}
	return err
}

// read decodes the marker into numbers, if it is open and intact.
func (n *note) read(numbers ...*uint64) (whole bool, err error) {
	if n.file == nil {
		return false, nil
	}
	b := make([]byte, noteSize(len(numbers)))
	if got, err := n.file.ReadAt(b, 0); got < len(b) {
		if err == io.EOF { //nolint:errorlint // ReaderAt returns it bare
			err = nil
		}
		return false, err
	}
	if end := len(b) - 8; binary.LittleEndian.Uint64(b[end:]) != xxhash.Sum64(b[:end]) {
		return false, nil
	}
	for i, v := range numbers {
		*v = binary.LittleEndian.Uint64(b[8*i:])
	}
	return true, nil
}

// write overwrites the marker in the page cache.
func (n *note) write(b []byte) error {
	if err := n.create(); err != nil {
		return err
	}
	_, err := n.file.WriteAt(b, 0)
	return err
}

// store overwrites the marker durably. It also syncs the folder if it has to create the file.
func (n *note) store(b []byte) error {
	made := n.file == nil
	err := n.write(b)
	if err == nil {
		err = n.file.Sync()
	}
	if err == nil && made {
		err = n.fs.SyncDir(n.dir)
	}
	return err
}

func (n *note) close() error {
	if n.file == nil {
		return nil
	}
	return n.file.Close()
}
