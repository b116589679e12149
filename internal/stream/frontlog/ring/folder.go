package ring

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/vfs"
)

// Subfolders of the NATS server's folder, and the suffix of a file that is being created. No stream has a dot in its
// name.
const (
	frontFolder   = "front"
	refusedFolder = "refused"
	unfinished    = ".new"
)

// zeroBytes is the size of the writes that fill a new ring. Larger writes would give the page cache larger folios, and
// every later write of a frame has to walk the whole folio that it lies in.
const zeroBytes = 16 << 10

// ErrLost is returned when a ring that was in use has not been replayed into its journal.
var ErrLost = errors.New("the front log is lost, and with it perhaps the last writes that were flushed")

// Folder holds the rings of one NATS server, at most one per stream, and tracks their users.
type Folder struct {
	fs  vfs.FS
	dir string // the NATS server's folder
	log *slog.Logger

	mu    sync.Mutex
	users map[string]User // by stream
}

// User is the writer of a stream's ring.
type User interface {
	// Close stops the writer from putting frames, and returns nil when all its frames are in the journal, synced.
	Close(ctx context.Context) error
}

// In returns the Folder of the server whose storage is in dir.
func In(fsys vfs.FS, dir string, log *slog.Logger) *Folder {
	return &Folder{fs: fsys, dir: dir, log: log, users: map[string]User{}}
}

func (f *Folder) path(name string) string { return filepath.Join(f.dir, frontFolder, name) }

// Pays reports whether a ring syncs faster than a journal here. On a copy-on-write file system it does not.
func (f *Folder) Pays() bool { return !vfs.CopiesOnWrite(f.dir) }

// Make durably creates the ring file of a stream. created is the stream's creation time, which tells it from other
// streams of the same name. Make fills the whole file, so that later writes allocate no blocks, and their syncs need
// not wait for the file system's own journal.
func (f *Folder) Make(stream string, created time.Time) (*Ring, error) {
	h := Header{Number: newNumber(), Stream: stream, Created: events.InstantOf(created)}
	file, err := f.replace(h, Bytes)
	if err != nil {
		return nil, fmt.Errorf("make the front log of %s: %w", stream, err)
	}
	r := &Ring{folder: f, header: h, file: file}
	if err := f.note(h); err != nil {
		return nil, errors.Join(fmt.Errorf("note the front log of %s: %w", stream, err), r.Close(), r.Remove())
	}
	return r, nil
}

// newNumber returns a random number for a ring. It is never zero, which stands for no ring.
func newNumber() uint64 {
	var random [8]byte
	_, _ = rand.Read(random[:]) // it does not fail
	return order.Uint64(random[:]) | 1
}

// leaveReceipt turns a ring file into a receipt, the proof that the journal has all the ring's messages. A receipt is
// just the ring's header, marked as closed. The header is overwritten in place, which works on a full disk too, and
// then the rest of the file is cut off.
func (f *Folder) leaveReceipt(h Header) error {
	file, err := f.fs.Open(f.path(h.Stream))
	if err != nil {
		return err
	}
	h.Closed = true
	if _, err = file.WriteAt(h.encode(), 0); err == nil {
		err = file.Sync()
	}
	if err == nil {
		err = file.Truncate(pageBytes)
	}
	return errors.Join(err, file.Close())
}

// replace atomically replaces a stream's file with a header followed by zeroes, and returns the open file.
func (f *Folder) replace(h Header, size int64) (_ vfs.File, err error) {
	name := f.path(h.Stream)
	if err := f.makeFolder(frontFolder); err != nil {
		return nil, err
	}
	file, err := f.fs.Create(name + unfinished)
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, file.Close(), f.remove(h.Stream+unfinished))
		}
	}()

	_, err = file.WriteAt(h.encode(), 0)
	zeroes := make([]byte, zeroBytes)
	for at := int64(pageBytes); at < size && err == nil; at += zeroBytes {
		_, err = file.WriteAt(zeroes[:min(zeroBytes, size-at)], at)
	}
	if err := errors.Join(err, file.Truncate(size), file.Sync()); err != nil {
		return nil, err
	}

	if err := f.fs.Rename(name+unfinished, name); err != nil {
		return nil, err
	}
	return file, f.fs.SyncDir(filepath.Dir(name))
}

func (f *Folder) makeFolder(name string) error {
	if err := f.fs.MkdirAll(filepath.Join(f.dir, name)); err != nil {
		return err
	}
	return f.fs.SyncDir(f.dir)
}

func (f *Folder) remove(name string) error {
	return vfs.IgnoreMissing(f.fs.Remove(f.path(name)))
}

// read returns at most the given number of bytes from the beginning of a stream's file.
func (f *Folder) read(stream string, bytes int) ([]byte, error) {
	file, err := f.fs.Open(f.path(stream))
	if err != nil {
		return nil, err
	}
	content := make([]byte, bytes)
	n, err := file.ReadAt(content, 0)
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return content[:n], errors.Join(err, file.Close())
}

// Read returns the header of a stream's ring file and its intact frames, sorted by sequence. It changes nothing.
func (f *Folder) Read(stream string) (Header, []Frame, error) {
	file, err := f.read(stream, Bytes+1)
	if err != nil {
		return Header{}, nil, err
	}
	return Decode(file)
}

func (f *Folder) header(stream string) (Header, error) {
	page, err := f.read(stream, pageBytes)
	if err != nil {
		return Header{}, err
	}
	return decodeHeader(page)
}

// Settled returns nil if all messages of the stream's ring with the given number are known to be in the journal. The
// proof is a receipt: the ring's file, with its header marked as closed. Settled returns [ErrLost] if the file is
// missing, is damaged, belongs to another ring, or has not been replayed into the journal.
func (f *Folder) Settled(stream string, number uint64) error {
	switch h, err := f.header(stream); {
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, ErrDamaged):
		return fmt.Errorf("%w: %s is missing, or was refused when NATS started; if you have it, bring it back while the site is stopped", ErrLost, f.path(stream))
	case err != nil:
		return fmt.Errorf("read the front log: %w", err)
	case h.Number != number:
		return fmt.Errorf("%w: %s is another one than was in use; if you have that, bring it back while the site is stopped", ErrLost, f.path(stream))
	case !h.Closed:
		return fmt.Errorf("%w: %s is not in the journal yet: start the NATS server of that folder, without --nats-url", ErrLost, f.path(stream))
	}
	return nil
}

// DropReceipt removes a stream's receipt, the closed header that remains of a ring whose messages are all in the
// journal. The caller no longer needs that proof, or has given the messages up. A file that is not a receipt stays.
func (f *Folder) DropReceipt(stream string) error {
	if err := f.dropNote(stream); err != nil {
		return err
	}
	if h, err := f.header(stream); err != nil || !h.Closed {
		return nil //nolint:nilerr // what is no receipt stays
	}
	return f.remove(stream)
}

// refuse moves a ring file whose messages cannot be applied to the journal into the folder of refused rings, for an
// operator, and logs an error. A directory does not open without a receipt for its ring: the ring's header, marked as
// closed. If the reason is Overtaken, the journal is intact, so refuse leaves a receipt in the ring's place. For any
// other reason it leaves none, because the journal may lack flushed writes.
func (f *Folder) refuse(stream string, h Header, why Refusal) error {
	// A damaged header has no number. A stream's name may be almost as long as a file's.
	name := fmt.Sprintf("%.230s-%016x", stream, cmp.Or(h.Number, newNumber()))
	kept := filepath.Join(f.dir, refusedFolder, name)
	f.log.Error("a front log is refused: its writes are not applied, and it is kept", "stream", stream, "why", why, "file", kept)
	if err := f.makeFolder(refusedFolder); err != nil {
		return err
	}
	if err := f.fs.Link(f.path(stream), kept); err != nil && !errors.Is(err, fs.ErrExist) { // linked by an earlier attempt
		return err
	}
	if err := f.fs.SyncDir(filepath.Dir(kept)); err != nil {
		return err
	}

	if why != Overtaken {
		return errors.Join(f.remove(stream), f.fs.SyncDir(f.path("")))
	}
	h.Closed = true
	receipt, err := f.replace(h, pageBytes)
	if err != nil {
		return err
	}
	return receipt.Close()
}

// Refused returns the paths of the refused rings, which stay until an operator removes them.
func (f *Folder) Refused() []string {
	dir := filepath.Join(f.dir, refusedFolder)
	names, _ := f.fs.ReadDir(dir) // usually there is no such folder
	for i, name := range names {
		names[i] = filepath.Join(dir, name)
	}
	return names
}

// LastCreated returns the latest time of creation that a ring of a stream has recorded for it, or zero. It includes the
// refused rings, which an operator may bring back.
func (f *Folder) LastCreated(stream string) (created events.Instant) {
	names := []string{stream}
	for _, refused := range f.Refused() {
		names = append(names, filepath.Join("..", refusedFolder, filepath.Base(refused)))
	}
	for _, name := range names {
		if h, err := f.header(name); err == nil && h.Stream == stream {
			created = max(created, h.Created)
		}
	}
	return created
}

// Unsettled returns the streams whose ring file was not closed, and so may hold messages that their journal lacks. It
// also removes half-created ring files, and the receipts (the headers that closed rings leave) of streams for which
// exists is false. The folder must not be in use yet.
func (f *Folder) Unsettled(exists func(stream string) bool) (streams []string, err error) {
	names, err := f.fs.ReadDir(f.path(""))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	for _, name := range names {
		h, headerErr := f.header(name)
		isReceipt := headerErr == nil && h.Closed
		switch {
		case strings.HasSuffix(name, unfinished):
			err = errors.Join(err, f.remove(name))
		case isReceipt && !exists(name):
			err = errors.Join(err, f.DropReceipt(name))
		case events.TakesWrites(name) && !isReceipt:
			streams = append(streams, name)
		}
	}
	return streams, err
}

// Use registers u as the user of a stream's ring, until [Folder.Release]. It returns false if there is another user.
func (f *Folder) Use(stream string, u User) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if other, taken := f.users[stream]; taken && other != u {
		return false
	}
	f.users[stream] = u
	return true
}

// Release unregisters a user, all of whose frames are in the journal.
func (f *Folder) Release(stream string, u User) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.users[stream] == u {
		delete(f.users, stream)
	}
}

// Close closes the front log of a stream, if it has one; see [User].
func (f *Folder) Close(ctx context.Context, stream string) error {
	f.mu.Lock()
	u := f.users[stream]
	f.mu.Unlock()
	if u == nil {
		return nil
	}
	if err := u.Close(ctx); err != nil {
		return fmt.Errorf("close the front log of %s: %w", stream, err)
	}
	return nil
}

// Block makes every later [Folder.Close] of a stream fail with why, so that the stream cannot be opened for writing. It
// is for a stream whose ring could not be recovered: a new writer's claim would take the sequences that the ring's
// messages need.
func (f *Folder) Block(stream string, why error) {
	f.Use(stream, &blocked{fmt.Errorf("%w; repair that and restart, or move %s away to give its writes up", why, f.path(stream))})
}

type blocked struct{ why error }

func (b *blocked) Close(context.Context) error { return b.why }
