package journal

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"sync/atomic"

	"tidemark/internal/base/fault"
	"tidemark/internal/host"
	"tidemark/internal/nbd"
	"tidemark/internal/store"
)

// session is one NBD client's handle on an image that this node owns.
type session struct {
	host.View
	image  *store.Image
	copy   *host.Copy
	writer *writer // of the journal that holds the image
	close  func()
	wrote  atomic.Bool // else its end waits for no other site
	// synchrony holds its flushes for another site; nil: its journal stays here.
	synchrony *synchrony
	// reception has it wait for a recovery, and for the right to write; nil: it is no client of the node's own.
	reception *reception
	right     atomic.Pointer[directRight] // nil before the first write
}

// sessionConfig describes a [Session].
type sessionConfig struct {
	Name  string // of the export
	Image *store.Image
	// Copy and Writer are those of the journal that has the image's content. The session ends with Copy.
	Copy      *host.Copy
	Writer    *writer
	Sync      *synchrony // nil for a local image
	OnRelease func()     // may be nil
}

// newSession returns a session that writes without asking for the right to; see [Session.Arbitrate].
func newSession(cfg sessionConfig) *session {
	return &session{
		View:  host.View{Name: cfg.Name, Content: cfg.Image, Gone: cfg.Copy.Ended()},
		image: cfg.Image, copy: cfg.Copy, writer: cfg.Writer, synchrony: cfg.Sync, close: cfg.OnRelease,
	}
}

// Image returns the image that has the session's content.
func (s *session) Image() *store.Image { return s.image }

// WriterErr returns why the session's journal no longer accepts changes, or nil.
func (s *session) WriterErr() error { return s.writer.failed() }

// Arbitrate makes the session's changes wait for the recovery of gateways and programs, and compete with them for the
// right to write. It must be called before the first change.
func (s *session) Arbitrate(clients *reception) { s.reception = clients }

// Right returns the session's right to write. It is nil before the first change, and for a nil session.
func (s *session) Right() *directRight {
	if s == nil {
		return nil
	}
	return s.right.Load()
}

// Continue acquires the right to write for a session that replaces old, which had it in an earlier opening.
func (s *session) Continue(ctx context.Context, old *session) error {
	s.wrote.Store(old.wrote.Load())
	return s.entitle(ctx)
}

// ReadAt implements [nbd.Device]. Once the image was set aside it shows less than this session was
// acknowledged: that is an error to who wrote it, and no content.
func (s *session) ReadAt(ctx context.Context, p []byte, off uint64) error {
	if err := s.View.ReadAt(ctx, p, off); err != nil {
		return err
	}
	if d := s.right.Load(); d != nil {
		return cmp.Or(s.whole(), d.checkRead(off, uint64(len(p))))
	}
	return s.whole()
}

// entitle returns when the session may write. It is called by who submits its changes.
func (s *session) entitle(ctx context.Context) error {
	if s.reception == nil {
		return nil
	}
	if err := s.reception.AwaitRecovery(ctx); err != nil || s.right.Load() != nil {
		return err
	}
	right, err := s.reception.AcquireDirect(ctx, s.image)
	if err == nil {
		s.right.Store(right)
	}
	return err
}

// beginChange is entitle, and holds a hand-over back until [session.endChange].
func (s *session) beginChange(ctx context.Context, fua bool) error {
	if err := s.entitle(ctx); err != nil || s.reception == nil {
		return err
	}
	return s.right.Load().beginChange(ctx, fua)
}

func (s *session) endChange() {
	if d := s.right.Load(); d != nil {
		d.EndChange()
	}
}

// release counts the session out.
func (s *session) release() {
	if s.close != nil {
		s.close()
	}
	if d := s.right.Load(); d != nil {
		d.leave()
	}
}

// whole returns an error once the image was set aside.
func (s *session) whole() error {
	if a := s.image.Aside(); a != nil {
		return fault.New(fault.Internal, "image %s: %w: %s", s.Name, store.ErrAside, a.Cause)
	}
	return nil
}

// Write implements [nbd.Device]. Data longer than an entry takes becomes a run of
// entries, which come to be together.
func (s *session) Write(ctx context.Context, p []byte, off uint64, fua bool, done func(error)) {
	if err := s.beginChange(ctx, fua); err != nil {
		s.toClient(done)(err)
		return
	}
	defer s.endChange()
	if s.writer.parks() {
		kept := bytes.Clone(p)
		s.writer.Park(func() { s.write(ctx, kept, off, fua, done) })
		return
	}
	s.write(ctx, p, off, fua, done)
}

func (s *session) write(ctx context.Context, p []byte, off uint64, fua bool, done func(error)) {
	done = s.changing(ctx, fua, s.toClient(done))
	if len(p) == 0 {
		done(nil)
		return
	}
	s.writer.Write(ctx, s.image, off, p, fua, done)
}

// Zero implements [nbd.Device]. A range of more objects than an entry names becomes a
// run of entries, which come to be together.
func (s *session) Zero(ctx context.Context, z nbd.ZeroRequest, done func(error)) {
	if err := s.beginChange(ctx, z.FUA); err != nil {
		s.toClient(done)(err)
		return
	}
	defer s.endChange()
	if s.writer.parks() {
		s.writer.Park(func() { s.zero(ctx, z, done) })
		return
	}
	s.zero(ctx, z, done)
}

func (s *session) zero(ctx context.Context, z nbd.ZeroRequest, done func(error)) {
	parts := zeroing(s.image, z.Offset, z.Length, !z.NoHole, z.FUA)
	done = s.changing(ctx, z.FUA, s.toClient(done))
	s.writer.submitRun(ctx, parts, func(err error) {
		if z.Trim && errors.Is(err, errBeyond) { // only a write there lacks space
			err = fault.New(fault.Usage, "%w", err)
		}
		done(err)
	})
}

// Flush implements [nbd.Device]: everything acknowledged before, on any session of the
// directory, survives power loss when it is done. Once a write is refused because the directory is given up, so is a flush.
func (s *session) Flush(ctx context.Context, done func(error)) {
	if err := s.whole(); err != nil {
		done(err)
		return
	}
	if d := s.right.Load(); d != nil {
		d.Flushed()
	}
	done = s.toClient(done)
	if err := s.writer.flushed(); err != nil {
		done(err)
		return
	}
	s.writer.whenFlushed(s.synchrony.hold(ctx, done))
}

// Close implements [nbd.Device]: what the session was acknowledged is safe afterwards.
func (s *session) Close(ctx context.Context) error {
	s.release() // first: the client has gone, and its script may ask for what needs that
	if err := s.copy.Tail.Sync(ctx); err != nil || !s.wrote.Load() {
		return err
	}
	return s.synchrony.await(ctx)
}

// toClient turns the errors of a directory that goes down into those that a client
// understands: come back later.
func (s *session) toClient(done func(error)) func(error) {
	return func(err error) {
		if errors.Is(err, context.Canceled) {
			err = errClosed
		}
		if err != nil {
			err = fault.New(fault.CodeOf(err), "image %s: %w", s.Name, err)
		}
		done(err)
	}
}

// changing notes that a session changes its image, and holds the answer of a change that is to be safe.
func (s *session) changing(ctx context.Context, fua bool, done func(error)) func(error) {
	if s.wrote.Store(true); fua {
		return s.synchrony.hold(ctx, done)
	}
	return done
}
