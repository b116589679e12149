package backup

import (
	"cmp"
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
	failed       bool        // the last round has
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
	for _, s := range earlier {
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
	for s.round(ctx); ctx.Err() == nil; {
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

func (s *shipper) close() {
	defer close(s.ended)
	if s.basing != nil {
		s.follow((<-s.basing).value)
	}
	if s.auditing != nil {
		<-s.auditing
	}
	s.follow(nil)
	if s.opened.ctx.Err() == nil { // or the next opening wants those entries
		s.opened.Journal.Release(s.plan.Name)
	}
}

// follow replaces the branch by another, or by none.
func (s *shipper) follow(b *branch) {
	if s.branch != nil {
		s.branch.tracker.Stop()
		s.branch.to.present.countShippers(-1)
	}
	if s.branch = b; b != nil {
		b.to.present.countShippers(1)
	}
}

// abandon drops a branch whose newest moment cannot be restored.
func (s *shipper) abandon(ctx context.Context, why error) {
	s.follow(nil)
	s.report(ctx, &s.progress.loss, why)
	s.update(func(p *progress) { p.moment, p.base, p.current = repo.Moment{}, "", time.Time{} })
}

func (s *shipper) round(ctx context.Context) {
	err := s.advance(ctx)
	if errors.Is(err, store.ErrCutSpoiled) {
		err = s.advance(ctx)
	}
	waits := errors.Is(err, errRestoring)
	if s.update(func(p *progress) { p.awaitsRestore = waits }); waits {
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
	switch restore, inside := restoreAround(s.opened.Store, at.Position); {
	case inside:
		s.update(func(p *progress) { p.duringRestore(restore.ID(), now) })
		return errRestoring
	case len(images.included) > 0:
	case images.needsBackup():
		return errors.New("all of its images are quarantined")
	default:
		s.update(func(p *progress) { p.current, p.covered, p.loss = now, at.Position, nil })
		return nil
	}
	if b := s.branch; b != nil && s.to.lost()(b.tip.Base.ID) {
		s.abandon(ctx, baseLost(b.tip.Base.ID))
	}
	active := true
	if s.branch != nil {
		active, err = s.ship(ctx, s.branch, now)
	}
	if s.branch != nil && active && err == nil && s.plan.headCheckDue(s.headChecked, now) {
		if err := s.checkHead(ctx, now); err != nil {
			return s.to.explain(err)
		}
	}
	if b := s.branch; b == nil || s.baseFailures > 0 || s.repairedSince(b.tip.Base) || (active && err == nil && s.plan.outgrown(b.tip, now)) {
		s.startBase(ctx, now)
	}
	if s.auditing == nil && (s.auditWanted.Swap(false) || s.plan.auditDue(s.audited, now, active) || (!s.auditRetry.IsZero() && now.After(s.auditRetry))) {
		s.startAudit(ctx, now)
	}
	return s.to.explain(err)
}

// checkHead drops the branch if its base has lost its head. The storage would go on taking its segments.
func (s *shipper) checkHead(ctx context.Context, now time.Time) error {
	s.headChecked = now
	base := s.branch.tip.Base.ID
	err := s.to.repo.CheckHead(ctx, base)
	if repo.IsLost(err) {
		s.abandon(ctx, baseLost(base))
		var opened *repo.Repository
		if opened, err = s.to.open(ctx); err == nil && opened != s.to.repo { // a new base is useless if the key has gone too
			err = errors.New("it was created again, or its file has changed")
		}
	}
	return err
}

// connect opens the repository. It asks the storage only at first, after a failure, and when the repository's file changes.
func (s *shipper) connect(ctx context.Context) error {
	repository, err := s.repository(s.plan.repo())
	if err != nil || (!s.failed && repository.isOpenAs(s.to.repo)) {
		return err
	}
	opened, err := repository.open(ctx)
	if err == nil && opened != s.to.repo {
		s.follow(nil)
		if err = s.resume(ctx, destination{repository, opened}); err == nil {
			s.to = destination{repository, opened}
		}
	}
	return repository.explain(err)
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
	if changed = b.inDoubt || !b.tip.Shows(head, changes); changed {
		meter, release := s.meter(ctx, b.to)
		defer release()
		b.tip, err = b.to.repo.Append(ctx, b.tip, head, changes, meter)
		if b.inDoubt = err != nil; b.inDoubt {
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
	s.opened.Journal.Hold(s.plan.Name, b.tip.Position-1) // with the message that ends there, which proves the chain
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

func (s *shipper) meter(ctx context.Context, to destination) (_ repo.Meter, release func()) {
	return to.withinSpace(ctx, s.cfg.Disks, job.NewMeter(yieldingWhile(s.cfg.Load.Busy), job.Fixed(s.plan.Settings.Backup.Bandwidth)))
}

func (s *shipper) update(change func(*progress)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change(&s.progress)
}

// report sets one of the failures of the progress. The first of a row is an event.
func (s *shipper) report(ctx context.Context, failure *error, err error) {
	if err != nil && cmp.Or(*failure, ctx.Err()) == nil {
		s.cfg.Log.Warn("a continuous backup has failed, and is tried again", "schedule", s.plan.Name, "error", err)
		s.cfg.Emit(s.plan.repo(), events.BackupFailed, fmt.Sprintf("schedule %s, continuous: %v", s.plan.Name, err))
	}
	s.update(func(*progress) { *failure = err })
}
