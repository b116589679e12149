package journal

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/store/applier"
)

// marksKept is about how many ends of messages are remembered to check confirmations by. One that is older is
// looked up in the journal.
const marksKept = 4096

// synchrony holds the flushes of one life of a directory until a follower at another site has confirmed them.
// Sessions of local images have none: hold and await may be called on nil.
type synchrony struct {
	life   *life
	prompt *applier.Prompt // on while the directory is synchronous, and not before it has a writer
	wake   chan struct{}   // the phase or the next deadline may have changed

	mu    sync.Mutex
	debts debts
	ended bool
	marks []events.Mark            // of messages that are applied and not confirmed, oldest first
	by    string                   // the client that has confirmed most
	said  map[string]api.Unfitness // the last word of each client that confirms
}

// newSynchrony returns that of a life, and adds to the configuration of its tail what it needs.
func newSynchrony(l *life, cfg *applier.Config) *synchrony {
	s := &synchrony{life: l, prompt: applier.NewPrompt(), wake: make(chan struct{}, 1), said: map[string]api.Unfitness{}}
	s.debts.awayAfter = l.timeouts().SiteAway
	applied := cfg.OnApplied
	cfg.Prompt, cfg.OnApplied = s.prompt, func(m events.JournalMessage) {
		s.remember(m) // before the writer forgets it
		applied(m)
	}
	return s
}

func (s *synchrony) on() bool { return s != nil && s.prompt.On() }

// change changes the debts, and answers those that are due.
func (s *synchrony) change(f func(now time.Time) []debt) {
	s.mu.Lock()
	before, next := s.debts.phase, s.debts.next()
	due := f(time.Now())
	news := before != s.debts.phase || !next.Equal(s.debts.next())
	s.mu.Unlock()
	if news {
		signal(s.wake)
	}
	for _, o := range due {
		if o.done != nil {
			o.done(nil)
		}
	}
}

// follow takes up the setting, and returns what is closed when that may have changed.
func (s *synchrony) follow() <-chan struct{} {
	l := s.life
	k, changed := l.directory.service.keeping(l.Dir.ID)
	whenAway := k.set.Synchronous
	if whenAway != "" && whenAway != events.AwayDegrade {
		whenAway = events.AwayWait // of a later version: promise no less
	}
	s.prompt.Set(whenAway != "") // first, so that no flush passes that ends behind the mark below
	s.change(func(now time.Time) []debt { return s.debts.set(whenAway, l.Tail.Marks().Logged.Position, now) })
	return changed
}

// run follows the setting and the clock until ctx ends. Then the flushes fail that are still held.
func (s *synchrony) run(ctx context.Context) error {
	defer s.end()
	alarm := s.recall(ctx)
	timer := time.NewTimer(time.Hour)
	defer timer.Stop()
	for {
		changed := s.follow()
		s.mu.Lock()
		phase, next := s.debts.phase, s.debts.next()
		s.mu.Unlock()
		alarm = s.tell(alarm, phase)
		if timer.Stop(); !next.IsZero() {
			timer.Reset(time.Until(next))
		}
		select {
		case <-changed:
		case <-s.wake:
		case <-timer.C:
		case <-ctx.Done():
			return nil
		}
	}
}

// errSafeHere marks the error of a change that is safe in this site's journal.
var errSafeHere = errors.New("no other site has confirmed it")

func errUnconfirmed(why error) error {
	return fault.New(fault.NotReady, "%w: %w", errSafeHere, why)
}

func (s *synchrony) end() {
	s.mu.Lock()
	s.ended = true
	held := s.debts.take(func(o debt) bool { return o.done != nil })
	s.mu.Unlock()
	for _, o := range held {
		o.done(errUnconfirmed(errClosed))
	}
}

// hold returns what is to be called in place of done when something is safe here: it calls done once another site
// has that too, or with an error when ctx ends first.
func (s *synchrony) hold(ctx context.Context, done func(error)) func(error) {
	if !s.on() {
		return done
	}
	return func(err error) {
		if err != nil {
			done(err)
			return
		}
		stop := context.AfterFunc(ctx, func() { done(errUnconfirmed(ctx.Err())) })
		s.owe(func(err error) {
			if stop() {
				done(err)
			}
		})
	}
}

// changing notes that a session changes its image, and holds the answer of a change that is to be safe.
func (s *session) changing(ctx context.Context, fua bool, done func(error)) func(error) {
	if s.wrote.Store(true); fua {
		return s.synchrony.hold(ctx, done)
	}
	return done
}

// owe calls done when all that is safe here now is confirmed, or need not be.
func (s *synchrony) owe(done func(error)) {
	position := s.life.Tail.Marks().Safe.Position
	s.mu.Lock()
	held := s.debts.owe(debt{position, time.Now(), done})
	first, ended := len(s.debts.open) == 1, s.ended
	s.mu.Unlock()
	switch {
	case !held:
		done(nil)
	case ended:
		s.end()
	case first:
		signal(s.wake)
	}
}

// await returns when all that is safe here now is confirmed, or need not be.
func (s *synchrony) await(ctx context.Context) error {
	done := make(chan error, 1)
	s.hold(ctx, func(err error) { done <- err })(nil)
	return <-done
}

// confirmed passes on how an operation ended, and for one that is done waits for another site. It does so after the
// operation's turn, which may stop writers, and for a bounded time, because a person waits for the answer.
func (d *directory) confirmed(ctx context.Context, err error) error {
	d.mu.Lock()
	l := d.life
	d.mu.Unlock()
	if err != nil || l == nil || !l.synchrony.on() {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, d.service.deps.Timeouts.SiteAway+time.Second)
	defer cancel()
	if l.synchrony.await(ctx) != nil {
		return fault.New(fault.Timeout, "it is done at this site, so do not repeat it, but no other site has confirmed it: %s", l.synchrony.why())
	}
	return nil
}

// remember keeps the end of a message that was applied.
func (s *synchrony) remember(m events.JournalMessage) {
	if !s.on() {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.marks) >= marksKept {
		s.marks = slices.Delete(s.marks, 0, marksKept/2)
	}
	s.marks = append(s.marks, m.Ends())
}

// confirm takes a follower's word.
func (s *synchrony) confirm(ctx context.Context, c api.Confirmation) (api.Nothing, error) {
	l := s.life
	clients := l.directory.service.clients
	if err := clients.Admit(l.Dir.Name.Pool, c.Site); err != nil {
		return api.Nothing{}, err
	}
	known := func(f events.PositionCommitted) bool { return f.Client == c.Client && f.Site == c.Site }
	if !slices.ContainsFunc(s.candidates(), known) {
		return api.Nothing{}, fault.New(fault.Denied, "%.64q is no replica at another site", c.Client)
	}
	if c.Unfit == "" {
		if err := s.check(ctx, c.Safe); err != nil {
			return api.Nothing{}, err
		}
	}
	s.change(func(now time.Time) []debt {
		if s.said[c.Client] = c.Unfit; c.Unfit != "" || c.Safe.Position <= s.debts.confirmed {
			return nil
		}
		s.by = c.Client
		s.marks = slices.DeleteFunc(s.marks, func(m events.Mark) bool { return m.Position < c.Safe.Position })
		return s.debts.confirm(c.Safe.Position, now)
	})
	return api.Nothing{}, nil
}

// check returns an error unless a mark is of this journal's history, or brings no news.
func (s *synchrony) check(ctx context.Context, mark events.Mark) error {
	end := s.life.Tail.Marks().Logged
	known := mark.Same(end) || s.on() && s.life.writer.unapplied(mark)
	s.mu.Lock()
	known = known || mark.Position <= s.debts.confirmed || slices.ContainsFunc(s.marks, mark.Same)
	s.mu.Unlock()
	switch {
	case known:
		return nil
	case mark.Position >= end.Position:
		return fault.New(fault.Usage, "%v is not in the journal: %w", mark.Position, applier.ErrDiverged)
	}
	_, err := applier.Find(ctx, s.life.Journal, mark)
	return err
}

// unapplied reports whether a mark is the end of a message that is logged and not applied yet.
func (w *writer) unapplied(mark events.Mark) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.ContainsFunc(w.logged, func(b sealedBatch) bool { return b.batch.Ends().Same(mark) })
}

// candidates returns the clients of the journal that would outlive this site.
func (s *synchrony) candidates() []events.PositionCommitted {
	d := s.life.directory
	return slices.DeleteFunc(d.service.clients.Others(d.dir.ID), func(f events.PositionCommitted) bool {
		peer, ok := d.service.clients.Peers.Find(d.dir.Name.Pool, f.Site)
		return !ok || peer.SameSite || f.Site == d.service.deps.Node.Site.UUID || f.State == events.ClientRemoved
	})
}

// needs reports whether flushes would wait for ever if the journal stopped waiting for a client.
func (s *synchrony) needs(f events.PositionCommitted) bool {
	if k, _ := s.life.directory.service.keeping(f.Directory); k.set.Synchronous != events.AwayWait {
		return false
	}
	s.mu.Lock()
	needed := s.debts.phase != level || s.by == f.Client
	s.mu.Unlock()
	return needed && slices.ContainsFunc(s.candidates(), func(c events.PositionCommitted) bool { return c.Client == f.Client })
}
