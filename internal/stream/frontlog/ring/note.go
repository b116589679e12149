package ring

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"strconv"

	"tidemark/internal/base/vfs"
)

// notesFolder has the number of each ring that is in use, in a file with the name of its stream. A store records that number
// too, but another node, which may take the directory over, cannot read that store.
const notesFolder = "front-used"

func (f *Folder) notePath(stream string) string { return filepath.Join(f.dir, notesFolder, stream) }

// note durably records that a ring is in use.
func (f *Folder) note(h Header) error {
	if err := f.makeFolder(notesFolder); err != nil {
		return err
	}
	return vfs.WriteWhole(f.fs, f.notePath(h.Stream), strconv.AppendUint(nil, h.Number, 10))
}

// dropNote durably removes the note of a stream's ring, if there is one. That must precede the removal of the ring.
func (f *Folder) dropNote(stream string) error {
	if err := f.fs.Remove(f.notePath(stream)); err != nil {
		return vfs.IgnoreMissing(err)
	}
	return f.fs.SyncDir(f.notePath(""))
}

// NoneLost is [Folder.Settled] for a caller that does not know whether the stream has had a ring.
func (f *Folder) NoneLost(stream string) error {
	text, err := vfs.ReadWhole(f.fs, f.notePath(stream))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return fmt.Errorf("read the note of the front log: %w", err)
	}
	number, _ := strconv.ParseUint(string(text), 10, 64) // a damaged note fits no ring
	if err := f.Settled(stream, number); err != nil {
		return fmt.Errorf("at the node that runs NATS, %w; or remove %s there to give its writes up", err, f.notePath(stream))
	}
	return nil
}
