package vfs

import "errors"

// Write is pieces of data to be written contiguously from an offset.
type Write struct {
	Off    int64
	Pieces [][]byte
}

// scatterer is a file that can batch many writes. The method is not part of [File], so that a wrapper that observes or
// fails writes sees each of them.
type scatterer interface {
	writeScattered(writes []Write) error
}

// writeScattered makes writes that do not overlap. After an error any of them may have been made.
func writeScattered(f File, writes []Write) error {
	if s, ok := f.(scatterer); ok {
		return s.writeScattered(writes)
	}
	return writeEach(f, writes)
}

// vectorWriter is the write methods that [File] and [Large] share.
type vectorWriter interface {
	WriteAt(p []byte, off int64) (int, error)
	WriteVector(pieces [][]byte, off int64) error
}

func writeEach(f vectorWriter, writes []Write) (err error) {
	for _, w := range writes {
		if len(w.Pieces) == 1 {
			_, err = f.WriteAt(w.Pieces[0], w.Off)
		} else {
			err = f.WriteVector(w.Pieces, w.Off)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (f *boundedFile) writeScattered(writes []Write) error {
	return f.change(func(handle File) error { return writeScattered(handle, writes) })
}

// WriteScattered makes writes that do not overlap, batching system calls where possible. After an error or a crash, any
// of them may have been made.
func (f *Large) WriteScattered(writes []Write) error {
	if p := f.parts.Load(); p.span == 0 {
		if err := writeScattered(p.files[0], writes); !errors.Is(err, ErrTooLarge) {
			return err
		}
	}
	return writeEach(f, writes) // f has several files, or is about to be split
}
