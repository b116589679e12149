package journal

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/store/applier"
	"tidemark/services/journal/internal/notify"
)

// marksKept is about how many ends of messages are remembered to check confirmations by. One that is older is
// looked up in the journal.
const marksKept = 4096

// synchrony holds the flushes of one life of a directory until a follower at another site has confirmed them.
// Sessions of local images have none: hold and await may be called on nil.
type synchrony struct {
	cfg  syncConfig
	wake chan struct{} // the phase or the next deadline may have changed

	mu    sync.Mutex
	debts debts
	ended bool
	marks []events.Mark            // of messages that are applied and not confirmed, oldest first
	by    string                   // the client that has confirmed most
	said  map[string]api.Unfitness // the last word of each client that confirms
}

// syncConfig is what a [Tracker] needs from an open directory.
type syncConfig struct {
	*host.Copy
	// Prompt is that of the copy's applier. The tracker sets it while the directory is synchronous.
	Prompt *applier.Prompt
	// AwayTimeout is how long a flush waits before the other site counts as away.
	AwayTimeout time.Duration
	Setting     Setting
	// Unapplied is [writer.Writer.Unapplied]. It is called only after [Tracker.LoadSetting].
	Unapplied func(events.Mark) bool
	// LastSeen returns when a client of the journal last made contact; zero if it never did.
	LastSeen func(client string, now time.Time) time.Time
}

// Setting returns the directory's own journal settings, and a channel that is closed when they may have changed.
type Setting func() (events.JournalConfigured, <-chan struct{})

// newSynchrony returns a tracker that holds no flush until [Tracker.LoadSetting] is called.
func newSynchrony(cfg syncConfig) *synchrony {
	return &synchrony{cfg: cfg, debts: debts{awayAfter: cfg.AwayTimeout}, wake: make(chan struct{}, 1), said: map[string]api.Unfitness{}}
}

func (s *synchrony) on() bool { return s != nil && s.cfg.Prompt.On() }

// change changes the debts, and answers those that are due.
func (s *synchrony) change(f func(now time.Time) []debt) {
	s.mu.Lock()
	before, next := s.debts.phase, s.debts.next()
	due := f(time.Now())
	news := before != s.debts.phase || !next.Equal(s.debts.next())
	s.mu.Unlock()
	if news {
		notify.Send(s.wake)
	}
	for _, o := range due {
		if o.done != nil {
			o.done(nil)
		}
	}
}

// follow takes up the setting, and returns what is closed when that may have changed.
func (s *synchrony) follow() <-chan struct{} {
	set, changed := s.cfg.Setting()
	whenAway := set.Synchronous
	if whenAway != "" && whenAway != events.AwayDegrade {
		whenAway = events.AwayWait // of a later version: promise no less
	}
	s.cfg.Prompt.Set(whenAway != "") // first, so that no flush passes that ends behind the mark below
	s.change(func(now time.Time) []debt { return s.debts.set(whenAway, s.cfg.Tail.Marks().Logged.Position, now) })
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

// owe calls done when all that is safe here now is confirmed, or need not be.
func (s *synchrony) owe(done func(error)) {
	position := s.cfg.Tail.Marks().Safe.Position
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
		notify.Send(s.wake)
	}
}

// await returns when all that is safe here now is confirmed, or need not be.
func (s *synchrony) await(ctx context.Context) error {
	done := make(chan error, 1)
	s.hold(ctx, func(err error) { done <- err })(nil)
	return <-done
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
	if err := s.cfg.Dir.Service.Clients.Admit(s.cfg.Dir.Name.Pool, c.Site); err != nil {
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
	end := s.cfg.Tail.Marks().Logged
	known := mark.Same(end) || s.on() && s.cfg.Unapplied(mark)
	s.mu.Lock()
	known = known || mark.Position <= s.debts.confirmed || slices.ContainsFunc(s.marks, mark.Same)
	s.mu.Unlock()
	switch {
	case known:
		return nil
	case mark.Position >= end.Position:
		return fault.New(fault.Usage, "%v is not in the journal: %w", mark.Position, applier.ErrDiverged)
	}
	_, err := applier.Find(ctx, s.cfg.Journal, mark)
	return err
}

// candidates returns the clients of the journal that would outlive this site.
func (s *synchrony) candidates() []events.PositionCommitted {
	dir, clients := s.cfg.Dir, s.cfg.Dir.Service.Clients
	return slices.DeleteFunc(clients.Others(dir.ID), func(f events.PositionCommitted) bool {
		peer, ok := clients.Peers.Find(dir.Name.Pool, f.Site)
		return !ok || peer.SameSite || f.Site == dir.Service.Node.Site.UUID || f.State == events.ClientRemoved
	})
}

// needs reports whether flushes would wait for ever if the journal stopped waiting for a client.
func (s *synchrony) needs(f events.PositionCommitted) bool {
	if set, _ := s.cfg.Setting(); set.Synchronous != events.AwayWait {
		return false
	}
	s.mu.Lock()
	needed := s.debts.phase != level || s.by == f.Client
	s.mu.Unlock()
	return needed && slices.ContainsFunc(s.candidates(), func(c events.PositionCommitted) bool { return c.Client == f.Client })
}
