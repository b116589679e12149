package vfs

import "errors"

// Write is pieces of data that are to lie one behind the other from an offset on.
type Write struct {
	Off    int64
	Pieces [][]byte
}

// scatterer is a file that has a cheaper way to make many writes than one after the other. It is no
// part of [File], so that whatever wraps a file to watch or to fail its writes sees each of them.
type scatterer interface {
	writeScattered(writes []Write) error
}

// writeScattered makes writes that do not overlap. After an error any of them may be there.
func writeScattered(f File, writes []Write) error {
	if s, ok := f.(scatterer); ok {
		return s.writeScattered(writes)
	}
	return writeEach(f, writes)
}

// vectorWriter is what a [File] and a [Large] have in common for writing.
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

// WriteScattered makes writes that do not overlap, by fewer system calls than there are writes where
// that is possible. After an error, or a crash in the middle, any of them may be there.
func (f *Large) WriteScattered(writes []Write) error {
	if p := f.parts.Load(); p.span == 0 {
		if err := writeScattered(p.files[0], writes); !errors.Is(err, ErrTooLarge) {
			return err
		}
	}
	return writeEach(f, writes) // it lies in several files, or is about to
}
