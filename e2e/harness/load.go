package harness

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/harness/workload"
	"tidemark/internal/nbd/nbdclient"
)

const (
	loadBlocksMax   = 16 // of a write: one entry of the journal
	WritersPerImage = 4
	FlushOneIn      = 32 // writes of one writer
	FuaOneIn        = 16
)

// Load writes recognisable data to several images, and verifies their content.
type Load struct {
	t      testing.TB
	Images []string
	Work   *workload.Workload
	began  time.Time
	// largest is the length of the largest write, in bytes.
	largest int
	// Pace is how long each writer waits between two writes; zero: not at all.
	Pace time.Duration
	// Timeout is how long the writers may work in all; zero: 10 minutes.
	Timeout time.Duration
	// Depth has a place for each write that may be in flight; nil: one for each writer.
	Depth chan struct{}
}

// NewLoad makes a load for images that are empty and of one size. It logs its seed.
func NewLoad(t testing.TB, bytes uint64, images ...string) *Load {
	return NewLoadOf(t, workload.Config{ImageBytes: bytes, BlocksMax: loadBlocksMax, BlockBytes: workload.BlockSize}, images...)
}

// NewLoadOf is NewLoad for writes of another kind. A seed of zero is chosen here.
func NewLoadOf(t testing.TB, cfg workload.Config, images ...string) *Load {
	cfg.Images = len(images)
	if cfg.Seed == 0 {
		cfg.Seed = seeded.Rand(t).Uint64()
	}
	t.Logf("load on %v: seed %d", images, cfg.Seed)
	return &Load{
		t: t, Images: images, began: time.Now(), Work: workload.New(cfg),
		largest: max(cfg.BlocksMax, cfg.LargeMax) * cfg.BlockBytes,
	}
}

// Writing is a load at work.
type Writing struct {
	Load    *Load
	site    *Site
	stop    atomic.Bool
	Acked   atomic.Int64
	Working sync.WaitGroup
	mu      sync.Mutex
	err     error // of the first writer that failed
}

// Start sets writers to work, one connection for each image and writer.
func (l *Load) Start(s *Site) *Writing {
	l.t.Helper()
	w := &Writing{Load: l, site: s}
	for i, image := range l.Images {
		for n := range WritersPerImage {
			conn := s.Dial(image)
			w.Working.Go(func() {
				defer HangUp(conn)
				if err := w.write(conn, i, uint64(n)); err != nil {
					w.note(fmt.Errorf("write to %s at %s: %w", image, s.Name, err))
				}
			})
		}
	}
	return w
}

func (w *Writing) note(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.err == nil {
		w.err = err
	}
}

func (w *Writing) Failure() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.err
}

// write is one writer. It ends when it is told to, or with its first error.
func (w *Writing) write(conn *nbdclient.Conn, image int, number uint64) error {
	ctx, cancel := context.WithTimeout(context.Background(), cmp.Or(w.Load.Timeout, 10*time.Minute))
	defer cancel()
	random := rand.New(rand.NewPCG(uint64(image), number))
	buffer := make([]byte, w.Load.largest)
	for !w.stop.Load() {
		if w.Load.Pace > 0 {
			<-time.After(w.Load.Pace)
		}
		next, ok := w.Load.Work.Begin(image)
		if !ok {
			return fmt.Errorf("no free place: too many writes are unanswered")
		}
		fua := random.IntN(FuaOneIn) == 0
		if err := w.Load.Perform(ctx, conn, next, buffer[:next.Bytes()], fua); err != nil {
			return err
		}
		w.Acked.Add(1)
		if random.IntN(FlushOneIn) == 0 {
			if err := w.Load.Flush(ctx, conn); err != nil {
				return err
			}
		}
	}
	return nil
}

// Perform carries one write out.
func (l *Load) Perform(ctx context.Context, conn *nbdclient.Conn, next workload.Write, data []byte, fua bool) error {
	if l.Depth != nil {
		l.Depth <- struct{}{}
		defer func() { <-l.Depth }()
	}
	var err error
	switch {
	case next.Zeroes && next.Number%2 == 0:
		err = conn.Trim(ctx, next.Offset(), uint64(next.Bytes()), fua)
	case next.Zeroes:
		err = conn.Zero(ctx, next.Offset(), uint64(next.Bytes()), fua)
	default:
		l.Work.Data(next, data)
		err = conn.WriteAt(ctx, data, next.Offset(), fua)
	}
	if err != nil {
		return err
	}
	if fua {
		l.Work.AcknowledgeSafe(next, time.Since(l.began))
	} else {
		l.Work.Acknowledge(next, time.Since(l.began))
	}
	return nil
}

func (l *Load) Flush(ctx context.Context, conn *nbdclient.Conn) error {
	begun := l.Work.BeginFlush()
	if err := conn.Flush(ctx); err != nil {
		return err
	}
	l.Work.EndFlush(begun)
	return nil
}

// AwaitWrites waits until n more writes were acknowledged.
func (w *Writing) AwaitWrites(n int64) {
	w.Load.t.Helper()
	target := w.Acked.Load() + n
	AwaitEvery(w.Load.t, time.Millisecond, WaitTimeout, fmt.Sprintf("%d more writes at %s", n, w.site.Name), func() error {
		if err := w.Failure(); err != nil {
			w.Load.t.Fatal(err)
		}
		return Unless(w.Acked.Load() >= target, "%d to go", target-w.Acked.Load())
	})
}

// End stops the writers, none of which may have failed.
func (w *Writing) End() {
	w.Load.t.Helper()
	w.stop.Store(true)
	w.Working.Wait()
	if err := w.Failure(); err != nil {
		w.Load.t.Fatal(err)
	}
}

// Abandon waits for writers whose server is gone; their errors are expected.
func (w *Writing) Abandon() {
	w.stop.Store(true)
	w.Working.Wait()
}

// Look reads all images at a site.
func (l *Load) Look(s *Site) *workload.Verifier {
	l.t.Helper()
	v := l.Work.Verify()
	l.Show(s, v)
	return v
}

// Show shows a verifier all images at a site.
func (l *Load) Show(s *Site, v *workload.Verifier) {
	l.t.Helper()
	for i, image := range l.Images {
		s.Contents(image, func(offset uint64, p []byte) { v.Observe(i, offset, p) })
	}
}

// CheckImages reads all images at a site, and returns the result of verifying them.
func (l *Load) CheckImages(s *Site) workload.Result {
	l.t.Helper()
	return l.Look(s).Result()
}

// DemandComplete fails the test unless a site holds everything that was acknowledged.
func (l *Load) DemandComplete(s *Site) {
	l.t.Helper()
	if err := l.CheckImages(s).Complete(); err != nil {
		l.t.Fatalf("%s: %v", s.Name, err)
	}
}

// GoOn is DemandComplete after a crash: from then on each unanswered write is either present or absent for good.
func (l *Load) GoOn(s *Site) {
	l.t.Helper()
	v := l.Look(s)
	if err := v.Result().Complete(); err != nil {
		l.t.Fatalf("%s: %v", s.Name, err)
	}
	l.Work.Continue(v)
}
