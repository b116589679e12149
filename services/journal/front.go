package journal

import (
	"context"
	"errors"
	"slices"
	"time"

	"tidemark/internal/api"
	"tidemark/internal/front"
	"tidemark/internal/front/ring"
	"tidemark/internal/replica"
)

// frontCloseTime is how long a life that ends waits for its front log, which then goes on closing by itself.
const frontCloseTime = 10 * time.Second

// newFront returns the front log of a life whose copy is open.
func newFront(l *life) *front.Log {
	return front.New(front.Config{
		Site: l.directory.service.fronts, Journal: l.Journal, Logger: l.Dir.Log, WhenSafe: l.Tail.WhenSafe,
		Name: func(number uint64) error { return replica.NameFrontLog(l.Replica, number) },
	})
}

// frontApplies reports whether a life may use its front log now. A flush that another site has to confirm needs the
// journal's sync, and another master takes over without asking this node.
func (l *life) frontApplies() bool {
	return l.directory.service.fronts != nil && !l.synchrony.on() && !l.directory.copies.severalMasters()
}

func (l *life) describeFront() *api.FrontLog {
	counts, inUse := l.front.Counts()
	mode := front.Off
	if l.frontApplies() {
		mode = l.directory.service.fronts.Mode()
	}
	return &api.FrontLog{Mode: string(mode), InUse: inUse, Frames: counts.Frames, Early: counts.Early, Flushes: counts.Flushes}
}

func (l *life) closeFront() error {
	ctx, cancel := context.WithTimeout(context.Background(), frontCloseTime)
	defer cancel()
	return l.front.Close(ctx)
}

// rings are those in the node's data folder, whoever runs the NATS server now.
func (s *Service) rings() *ring.Folder { return ring.In(s.deps.FS, s.deps.Node.NATSDir(), s.deps.Log) }

// frontSettled returns [ring.ErrLost] if a copy names a ring of which its journal may lack something.
func (s *Service) frontSettled(c closed) error {
	number, err := replica.FrontLog(c.replica)
	if err != nil || number == 0 {
		return err
	}
	return s.rings().Settled(c.log.Name(), number)
}

// forgetFront has a copy name no ring any more.
func (s *Service) forgetFront(c closed) error {
	if err := replica.NameFrontLog(c.replica, 0); err != nil {
		return err
	}
	return s.rings().DropReceipt(c.log.Name())
}

// settleFront takes the receipt for the ring of an earlier life, which ended without closing it.
func (l *life) settleFront() error {
	s, c := l.directory.service, closed{l.Replica, l.Journal}
	if err := s.frontSettled(c); err != nil {
		return err
	}
	return s.forgetFront(c)
}

func frontLost(err error) bool { return errors.Is(err, ring.ErrLost) }

// fronted is a writer's front log. That of local images has none.
type fronted struct {
	*front.Log
	applies func() bool
}

func (f fronted) used() bool { return f.Log != nil && f.applies() }

// drain comes before whatever is appended past the front log.
func (f fronted) drain(ctx context.Context) error {
	if f.Log == nil {
		return nil
	}
	return f.Drain(ctx)
}

// onlyChanges reports whether a batch has no entry of an operation, which must not count as logged before it is.
func (b *openBatch) onlyChanges() bool {
	return b.published == nil && !slices.ContainsFunc(b.completions, func(c completion) bool { return !c.ofChange })
}

// whenFlushed calls done once everything that was acknowledged survives power loss.
func (w *writer) whenFlushed(done func(error)) {
	if w.front.used() {
		w.front.WhenFlushed(w.tail.LastSequence(), done)
	} else {
		w.tail.WhenSafe(done)
	}
}
