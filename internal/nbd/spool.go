package nbd

import (
	"errors"
	"os"
	"sync/atomic"

	"tidemark/internal/base/diskspace"
)

// Spool says where the data of a WRITE waits for its end, if its client is slow and others need the memory. The device
// must get a write in one piece, to keep it atomic. Each connection has at most one such file, which has no name.
type Spool struct {
	// Folder is the folder of the files. Empty means that for temporary files.
	Folder string
	// Free measures the folder's disk. Nil means [diskspace.Free].
	Free func(folder string) (free, total uint64, err error)
}

var (
	errSpoolFull = errors.New("the disk has too little free space")
	errShareFull = errors.New("the directory has too much data in such files")
)

// spool is a server's [Spool].
type spool struct {
	Spool
	usual int64 // up to this many bytes, it may take space that histories could use
	bytes atomic.Int64
}

func newSpool(c Spool, usual int) *spool {
	if c.Folder == "" {
		c.Folder = os.TempDir()
	}
	if c.Free == nil {
		c.Free = diskspace.Free
	}
	return &spool{Spool: c, usual: int64(usual)}
}

// spoolFile has the first bytes of a WRITE. The file is created with the first of them.
type spoolFile struct {
	spool *spool
	share *share
	file  *os.File
	size  int
}

// append adds p to the file. After an error, the file has what it had before. The spool never takes space that guests need.
func (f *spoolFile) append(p []byte) error {
	if len(p) == 0 {
		return nil
	}
	if f.share.spooled.Load()+int64(len(p)) > f.share.spooledMax {
		return errShareFull
	}
	s := f.spool
	use := diskspace.Background
	if s.bytes.Load() > s.usual {
		use = diskspace.History
	}
	free, total, err := s.Free(s.Folder)
	if err != nil {
		return err
	}
	if disk := (diskspace.Store{Free: free, Reserve: diskspace.DiskReserve(total), InFlight: uint64(len(p))}); !disk.Admits(use) {
		return errSpoolFull
	}

	if f.file == nil {
		if f.file, err = os.CreateTemp(s.Folder, ".spool-"); err != nil {
			return err
		}
		if err := os.Remove(f.file.Name()); err != nil {
			return err
		}
	}
	if _, err := f.file.WriteAt(p, int64(f.size)); err != nil {
		return err
	}
	f.size += len(p)
	s.bytes.Add(int64(len(p)))
	f.share.spooled.Add(int64(len(p)))
	return nil
}

// load copies the file's bytes to the start of p.
func (f *spoolFile) load(p []byte) error {
	if f.size == 0 {
		return nil
	}
	_, err := f.file.ReadAt(p[:f.size], 0)
	return err
}

func (f *spoolFile) close() {
	if f.file != nil {
		_ = f.file.Close() // its data is no longer needed
	}
	f.spool.bytes.Add(int64(-f.size))
	f.share.spooled.Add(int64(-f.size))
}
