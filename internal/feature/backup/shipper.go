package backup

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/feature/backup/repo"
	"tidemark/internal/job"
	"tidemark/internal/store"
)

const (
	// segmentBlocksMax bounds a segment at 4 GiB. More goes into a base, which is deduplicated, and survives a failure.
	segmentBlocksMax = 1 << 20
	// baseRetryIntervalMax is short, because nothing may be shipped meanwhile.
	baseRetryIntervalMax = time.Minute
)

// shipper makes the continuous backup of one plan. Like a series, it keeps all that it must remember in the repository.
type shipper struct {
	*Runner
	opened *opening
	plan   Plan
	stop   func()
	ended  chan struct{}

	progress    progress    // guarded by Runner.mu
	auditWanted atomic.Bool // after a verification, which cannot know of a newest segment that is gone

	// Used only by its goroutine.
	to           destination // zero until the repository was read
	branch       *branch     // nil while a base is needed
	previous     repo.Backup // the newest base of this history, which spares the next one reading
	failed       bool        // the last round has failed
	basing       <-chan outcome[*branch]
	baseWait     wait.Backoff
	baseFailures int       // in a row
	nextBase     time.Time // the earliest
	headChecked  time.Time
	auditing     <-chan outcome[audit]
	audited      time.Time
	auditWait    wait.Backoff
	auditRetry   time.Time // zero unless the last has failed
}

// destination is a repository as it was opened.
type destination struct {
	*Repository
	repo *repo.Repository
}

// branch is the newest moment in the repository, and the changes since.
type branch struct {
	lag      float64 // see [progress]
	tip      repo.Tip
	tracker  *store.Tracker
	to       destination
	sequence uint64    // see [repo.Ancestry]
	current  time.Time // when the copy last equalled the tip
	inDoubt  bool      // a segment after the tip may have arrived, and must not stay the latest
}

// outcome is the result of work in the background.
type outcome[T any] struct {
	value T
	err   error
}

func inBackground[T any](work func() (T, error)) <-chan outcome[T] {
	done := make(chan outcome[T], 1)
	go func() {
		value, err := work()
		done <- outcome[T]{value, err}
	}()
	return done
}

// wakeShippers gives each continuous plan a shipper, and a changed one a new one. It needs the runner's lock.
func (r *Runner) wakeShippers(o *opening) {
	earlier := o.shippers
	o.shippers = map[string]*shipper{}
	for _, p := range o.plans() {
		switch old := earlier[p.Name]; {
		case old != nil && old.plan == p:
			o.shippers[p.Name] = old
			delete(earlier, p.Name)
		case p.interval() > 0:
			ctx, stop := context.WithCancel(o.ctx)
			s := &shipper{Runner: r, opened: o, plan: p, stop: stop, ended: make(chan struct{}), progress: progress{began: time.Now()}}
			s.baseWait = wait.Backoff{First: time.Second, Max: baseRetryIntervalMax}
			s.auditWait = wait.Backoff{First: retryIntervalMin, Max: retryIntervalMax}
			o.shippers[p.Name] = s
			o.running.Go(func() {
				if old != nil {
					<-old.ended
				}
				s.run(ctx)
			})
		}
	}
	for _, s := range earlier { // their plans have changed or are gone
		s.stop()
	}
}

// run makes a round each interval, and at once after a base. Bases and audits run beside that, because they take long.
func (s *shipper) run(ctx context.Context) {
	defer s.close()
	s.opened.Journal.Hold(s.plan.Name, 0) // until the repository has said what it has
	ticker := time.NewTicker(s.plan.interval())
	defer ticker.Stop()
	verified := s.cfg.Repositories.watchReadable(s.plan.repo())
	s.round(ctx)
	for ctx.Err() == nil {
		select {
		case <-ticker.C:
			s.round(ctx)
		case made := <-s.basing:
			if s.finishBase(ctx, made) {
				s.round(ctx)
			}
		case found := <-s.auditing:
			s.finishAudit(ctx, found)
		case <-verified:
			verified = s.cfg.Repositories.watchReadable(s.plan.repo())
			s.auditWanted.Store(true)
		case <-ctx.Done():
		}
	}
}

// close waits for the work in the background, and stops all trackers.
func (s *shipper) close() {
	defer close(s.ended)
	if s.basing != nil {
		made := <-s.basing
		s.follow(made.value) // so that its tracker is stopped below
	}
	if s.auditing != nil {
		<-s.auditing
	}
	s.follow(nil)
	if s.opened.ctx.Err() == nil { // if the copy is being closed instead, its next opening needs the entries that are held
		s.opened.Journal.Release(s.plan.Name)
	}
}

// follow replaces the branch by another, or by none.
func (s *shipper) follow(b *branch) {
	if s.branch != nil {
		s.branch.tracker.Stop()
		s.branch.to.present.countShippers(-1)
	}
	s.branch = b
	if b != nil {
		b.to.present.countShippers(1)
	}
}

// abandon drops a branch whose newest moment cannot be restored.
func (s *shipper) abandon(ctx context.Context, why error) {
	s.follow(nil)
	s.report(ctx, &s.progress.loss, why)
	s.update((*progress).forgetMoment)
}

// round advances the backup, and records the outcome. It repeats a spoiled cut once.
func (s *shipper) round(ctx context.Context) {
	err := s.advance(ctx)
	if errors.Is(err, store.ErrCutSpoiled) {
		err = s.advance(ctx)
	}
	waits := errors.Is(err, errRestoring)
	s.update(func(p *progress) { p.awaitsRestore = waits })
	if waits {
		err = nil
	}
	s.failed = err != nil
	s.report(ctx, &s.progress.shipping, err)
}

// advance ships what has changed, and starts the work that is due. If nothing has changed, it sends no request.
func (s *shipper) advance(ctx context.Context) (err error) {
	if err := s.connect(ctx); err != nil {
		return err
	}
	now := time.Now()
	if s.opened.Primary != nil && s.opened.end() != s.opened.Store.Applied().Position {
		if err := s.opened.Primary.Drain(ctx); err != nil {
			return err
		}
	}

	at := s.opened.Store.Applied()
	images := s.opened.inventory()
	if restore, inside := restoreAround(s.opened.Store, at.Position); inside {
		s.update(func(p *progress) { p.duringRestore(restore.ID(), now) })
		return errRestoring
	}
	if len(images.included) == 0 {
		if images.needsBackup() {
			return errors.New("all of its images are quarantined")
		}
		s.update(func(p *progress) { // with nothing to back up, the backup is current
			p.current = now
			p.covered = at.Position
			p.loss = nil
		})
		return nil
	}

	// Each of these steps may drop the branch.
	if b := s.branch; b != nil && s.to.lost()(b.tip.Base.ID) {
		s.abandon(ctx, baseLost(b.tip.Base.ID))
	}
	active := true
	if s.branch != nil {
		active, err = s.ship(ctx, s.branch, now)
	}
	shipped := active && err == nil
	if s.branch != nil && shipped && s.plan.headCheckDue(s.headChecked, now) {
		if err := s.checkHead(ctx, now); err != nil {
			return s.to.explain(err)
		}
	}

	if s.needsBase(shipped, now) {
		s.startBase(ctx, now)
	}
	if s.auditing == nil && s.takeAudit(active, now) {
		s.startAudit(ctx, now)
	}
	return s.to.explain(err)
}

// needsBase reports whether a new base should be made. shipped says that this round has stored a segment.
func (s *shipper) needsBase(shipped bool, now time.Time) bool {
	b := s.branch
	if b == nil || s.baseFailures > 0 {
		return true
	}
	return s.repairedSince(b.tip.Base) || (shipped && s.plan.outgrown(b.tip, now))
}

// takeAudit reports whether an audit should start: one was requested, is due, or has failed and may be repeated. It clears
// the request.
func (s *shipper) takeAudit(active bool, now time.Time) bool {
	if s.auditWanted.Swap(false) || s.plan.auditDue(s.audited, now, active) {
		return true
	}
	return !s.auditRetry.IsZero() && now.After(s.auditRetry)
}

// checkHead drops the branch if its base has lost its head. The storage would go on taking its segments.
func (s *shipper) checkHead(ctx context.Context, now time.Time) error {
	s.headChecked = now
	base := s.branch.tip.Base.ID
	err := s.to.repo.CheckHead(ctx, base)
	if !repo.IsLost(err) {
		return err
	}

	s.abandon(ctx, baseLost(base))
	opened, err := s.to.open(ctx) // a new base is useless if the key has gone too
	if err == nil && opened != s.to.repo {
		return errors.New("it was created again, or its file has changed")
	}
	return err
}

// connect opens the repository. It asks the storage only at first, after a failure, and when the repository's file changes.
func (s *shipper) connect(ctx context.Context) error {
	repository, err := s.repository(s.plan.repo())
	if err != nil {
		return err
	}
	if !s.failed && repository.isOpenAs(s.to.repo) {
		return nil
	}
	opened, err := repository.open(ctx)
	if err != nil || opened == s.to.repo {
		return repository.explain(err)
	}

	// This is a new opening, so the branch is read from the repository again.
	s.follow(nil)
	to := destination{Repository: repository, repo: opened}
	if err := s.resume(ctx, to); err != nil {
		return repository.explain(err)
	}
	s.to = to
	return nil
}

// ship appends a segment to the branch, unless nothing has changed. It drops the branch if too much has.
func (s *shipper) ship(ctx context.Context, b *branch, now time.Time) (changed bool, err error) {
	spool := s.newSpool()
	defer spool.close()
	lag := s.opened.lag()
	cut, err := s.cut(b, spool)
	if err != nil {
		return false, err
	}
	defer func() { cut.Close(err == nil) }()
	if cut.Blocks > segmentBlocksMax {
		s.follow(nil)
		return true, nil
	}

	head := s.headOf(cut)
	changes := s.changesOf(cut)
	head.Sequence = b.sequence
	changed = b.inDoubt || !b.tip.Shows(head, changes)
	if changed {
		meter, release := s.meter(ctx, b.to)
		defer release()
		b.tip, err = b.to.repo.Append(ctx, b.tip, head, changes, meter)
		b.inDoubt = err != nil
		if b.inDoubt {
			return true, err
		}
		b.to.present.noteShipped(now)
	}

	b.current = now
	b.lag = lag
	s.reached(b, cut.Mark.Position)
	return changed, nil
}

// reached records that the tip of a branch shows the copy as it was at a position.
func (s *shipper) reached(b *branch, covered events.Position) {
	// The hold includes the message that ends at the tip, because that message proves the chain.
	s.opened.Journal.Hold(s.plan.Name, b.tip.Position-1)
	s.update(func(p *progress) {
		if series := s.opened.series[s.plan.Name]; series != nil && p.base == "" {
			series.relisted.Notify() // it has something to verify
		}
		p.moment = repo.Moment{ID: b.tip.ID, Position: b.tip.Position}
		p.base = b.tip.Base.ID
		p.current = b.current
		p.lag = b.lag
		p.covered = covered
		p.loss = nil
	})
}

// meter returns the meter of an upload: it keeps to the plan's bandwidth, yields to guests, and leaves space on the disks.
func (s *shipper) meter(ctx context.Context, to destination) (_ repo.Meter, release func()) {
	paced := job.NewMeter(yieldingWhile(s.cfg.Load.Busy), job.Fixed(s.plan.Settings.Backup.Bandwidth))
	return to.withinSpace(ctx, s.cfg.Disks, paced)
}

func (s *shipper) update(change func(*progress)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change(&s.progress)
}

// report sets one of the failures of the progress to err, which may be nil. Only the first failure in a row is an event.
func (s *shipper) report(ctx context.Context, failure *error, err error) {
	if err != nil && *failure == nil && ctx.Err() == nil {
		s.cfg.Log.Warn("a continuous backup has failed, and is tried again", "schedule", s.plan.Name, "error", err)
		s.cfg.Emit(s.plan.repo(), events.BackupFailed, fmt.Sprintf("schedule %s, continuous: %v", s.plan.Name, err))
	}
	s.update(func(*progress) { *failure = err })
}
