package fileload

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"tidemark/internal/base/wait"
)

const (
	writers, filesPerWriter = 2, 8
	fileBytesMax            = 1 << 16
)

// Load is a running workload in one folder.
type Load struct {
	sums    [writers][filesPerWriter][sha256.Size]byte // zero until the file exists
	rounds  [writers]atomic.Uint64
	stopped atomic.Bool
	running sync.WaitGroup
	failure atomic.Pointer[error]
}

// Start begins to replace files in a folder, each durably. Before it replaces a file, it reads that from the disk.
func Start(folder string) *Load {
	l := &Load{}
	for w := range writers {
		l.running.Go(func() {
			for ; !l.stopped.Load(); l.rounds[w].Add(1) {
				f := int(l.rounds[w].Load() % filesPerWriter)
				if err := errors.Join(l.verify(folder, w, f), l.replace(folder, w, f)); err != nil {
					l.failure.Store(&err)
					return
				}
			}
		})
	}
	return l
}

func fileName(folder string, w, f int) string {
	return filepath.Join(folder, fmt.Sprint("file-", w, "-", f))
}

func (l *Load) replace(folder string, w, f int) error {
	content := make([]byte, fileBytesMax+sha256.Size)
	_, _ = rand.Read(content) // it does not fail
	content = content[:sha256.Size+int(binary.BigEndian.Uint16(content))]
	name := fileName(folder, w, f)
	if err := os.WriteFile(name+".new", content, 0o600); err != nil {
		return err
	}
	l.sums[w][f] = sha256.Sum256(content)
	return errors.Join(syncFile(name+".new"), os.Rename(name+".new", name), syncFile(folder))
}

func syncFile(name string) error {
	file, err := os.Open(name)
	if err != nil {
		return err
	}
	return errors.Join(file.Sync(), file.Close())
}

func (l *Load) verify(folder string, w, f int) error {
	if l.sums[w][f] == [sha256.Size]byte{} {
		return nil
	}
	file, err := os.Open(fileName(folder, w, f))
	if err != nil {
		return err
	}
	defer file.Close()
	if err := unix.Fadvise(int(file.Fd()), 0, 0, unix.FADV_DONTNEED); err != nil {
		return err
	}
	content, err := io.ReadAll(file)
	if err == nil && sha256.Sum256(content) != l.sums[w][f] {
		err = fmt.Errorf("%s has %d bytes that were not written to it", file.Name(), len(content))
	}
	return err
}

func (l *Load) err() error {
	if err := l.failure.Load(); err != nil {
		return *err
	}
	return nil
}

// Progress returns when all files have been verified and replaced once more, or with the first error.
func (l *Load) Progress(ctx context.Context) error {
	for w := range writers {
		for goal := l.rounds[w].Load() + filesPerWriter + 1; l.rounds[w].Load() < goal && l.err() == nil; {
			if !wait.Sleep(ctx, 5*time.Millisecond) {
				return fmt.Errorf("the files are not written: %w", ctx.Err())
			}
		}
	}
	return l.err()
}

// Stop ends the writing, and returns its first error.
func (l *Load) Stop() error {
	l.stopped.Store(true)
	l.running.Wait()
	return l.err()
}

// Verify checks that a folder has the files as they were last written. Call it after [Load.Stop].
func (l *Load) Verify(folder string) (err error) {
	for w := range writers {
		for f := range filesPerWriter {
			err = errors.Join(err, l.verify(folder, w, f))
		}
	}
	return err
}
