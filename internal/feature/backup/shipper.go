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
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
)

const (
	// segmentBlocksMax bounds a segment at 4 GiB. More goes into a base, which is deduplicated, and survives a failure.
	segmentBlocksMax = 1 << 20
	// baseRetryIntervalMax is short, because nothing may be shipped meanwhile.
	baseRetryIntervalMax = time.Minute
)

var errParentLost = errors.New("the repository lacks the newest moment")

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
	stored       time.Time // when it last stored a segment, or read the repository
	auditing     <-chan outcome[audit]
	audited      time.Time
	auditWait    wait.Backoff
	auditRetry   time.Time // zero unless the last has failed
}

// branch is the newest moment in the repository, and the changes since.
type branch struct {
	lag      api.Lag // see [progress]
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

// wakeShippers starts a shipper, the goroutine that uploads changes, for each schedule with continuous backups. It
// replaces the shipper of a changed schedule, and stops that of a removed schedule. The caller holds the runner's lock.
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

// run is the loop of a continuous backup. It uploads the directory's changes once per interval, and also right after a
// new base (whole backup) is complete. Bases and audits (checks and clean-ups of the repository) take long, so they run
// in the background, and the loop receives their results.
func (s *shipper) run(ctx context.Context) {
	defer s.close()
	// Keep the whole journal from being trimmed until the newest backed-up moment is known. Such a hold applies only
	// while the journal is small.
	s.opened.Journal.Hold(s.plan.Name, 0)
	ticker := time.NewTicker(s.plan.interval())
	defer ticker.Stop()
	verified := s.cfg.Repositories.watchReadable(s.plan.repo())
	replaced := s.cfg.Repositories.watchReplaced(s.plan.repo())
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
		case <-replaced:
			replaced = s.cfg.Repositories.watchReplaced(s.plan.repo())
			s.round(ctx)
		case <-verified:
			verified = s.cfg.Repositories.watchReadable(s.plan.repo())
			s.auditWanted.Store(true)
		case <-ctx.Done():
		}
	}
}

// close ends a continuous backup's goroutine. It waits for the base and the audit that run in the background, and stops
// tracking changes. Unless the copy is being closed, it releases the journal entries that it has kept from being
// trimmed.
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

// follow makes b the branch: the backed-up moment to which the shipper appends, with the tracker of the changes since.
// It stops the previous branch's tracker. If b is nil, nothing is appended until there is a new branch.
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

// abandon stops appending to the newest moment of a continuous backup, and reports why that moment cannot be restored.
// A later round then starts a new base (whole backup).
func (s *shipper) abandon(ctx context.Context, why error) {
	s.follow(nil)
	s.report(ctx, &s.progress.loss, why)
	s.update((*progress).forgetMoment)
}

// round uploads the changes of one interval, and records the outcome for the status. If a concurrent operation has
// spoiled the cut, which is the consistent view being uploaded, or a disk was swapped, round tries once more. Waiting for
// a restore is no failure.
func (s *shipper) round(ctx context.Context) {
	err := s.advance(ctx)
	if errors.Is(err, store.ErrCutSpoiled) || errors.Is(err, repo.ErrReplaced) {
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

// advance does one step of a continuous backup. It uploads what has changed since the last step. When due, it also
// starts a new base (whole backup) and an audit (a check and clean-up of the repository). A step that finds no change
// and nothing due sends no request to the repository.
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

	// s.branch is the moment to append to. Each of the next steps may set it to nil.
	if b := s.branch; b != nil && s.to.lost()(b.tip.Base.ID) {
		s.abandon(ctx, baseLost(b.tip.Base.ID))
	}
	active := true
	if s.branch != nil {
		active, err = s.ship(ctx, s.branch, now)
	}
	if errors.Is(err, errParentLost) {
		if err = s.giveUpBranch(ctx); err != nil {
			return s.to.explain(err)
		}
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

// needsBase reports whether a continuous backup should make a new base (whole backup). It should if it has no moment to
// append to, if the last base has failed, if a repair may have corrected backed-up data, or if the present base is too
// old or carries too many changes. The last reason counts only if shipped says that this round has uploaded changes.
func (s *shipper) needsBase(shipped bool, now time.Time) bool {
	b := s.branch
	if b == nil || s.baseFailures > 0 {
		return true
	}
	return s.repairedSince(b.tip.Base) || (shipped && s.plan.outgrown(b.tip, now))
}

// takeAudit reports whether an audit (a check and clean-up of the continuous backup) should start. It should if an
// audit was requested, is due, or has failed and may be retried. takeAudit clears the request. active says that the
// directory is changing, which makes audits more frequent.
func (s *shipper) takeAudit(active bool, now time.Time) bool {
	if s.auditWanted.Swap(false) || s.plan.auditDue(s.audited, now, active) {
		return true
	}
	return !s.auditRetry.IsZero() && now.After(s.auditRetry)
}

// checkHead checks that the repository still has the head (the describing object) of the base to which changes are
// appended. If the head is lost, the shipper abandons that base. Uploads would not reveal the loss: the storage would
// go on accepting changes that cannot be restored.
func (s *shipper) checkHead(ctx context.Context, now time.Time) error {
	s.headChecked = now
	base := s.branch.tip.Base.ID
	err := s.to.repo.CheckHead(ctx, base)
	if !repo.IsLost(err) {
		return err
	}

	return s.giveUpBranch(ctx)
}

// giveUpBranch handles the lack of an object that the branch needs. That is a loss, unless another repository has taken
// the place of the branch's. It fails then, and if the key is lost too, because a new base would be useless.
func (s *shipper) giveUpBranch(ctx context.Context) error {
	_, err := s.to.openSame(ctx, s.to.repo)
	if errors.Is(err, repo.ErrReplaced) {
		return err
	}
	s.abandon(ctx, baseLost(s.branch.tip.Base.ID))
	s.to.refresh(ctx) // a copy that cannot be told from its original may lack other backups too
	return err
}

// appendSegment stores a segment after the tip of b, and makes it the tip. It fails with [errParentLost] if the repository lacks
// what the segment builds on. Only that tells an older copy of the repository from its original.
func (s *shipper) appendSegment(ctx context.Context, b *branch, head repo.Backup, changes []repo.Change, now time.Time) error {
	// A bucket charges for requests, so it gets more than one check only after a failure or a pause.
	thorough := b.to.repo.InFolder() || s.failed || s.plan.hasPaused(s.stored, now)
	if thorough {
		if err := b.to.repo.CheckTip(ctx, b.tip); err != nil {
			return parentError(err)
		}
	}
	meter, release := s.meter(ctx, b.to)
	defer release()
	tip, err := b.to.repo.Append(ctx, b.tip, head, changes, meter)
	if err == nil {
		err = parentError(b.to.repo.Confirm(ctx, b.tip, tip, thorough))
	}
	b.inDoubt = err != nil
	if err == nil {
		b.tip = tip
	}
	return err
}

func parentError(err error) error {
	if repo.IsLost(err) {
		return errParentLost
	}
	return err
}

// connect makes s.to the opened repository of the schedule. It sends requests only at the first call, after a failure,
// when the node's settings for the repository have changed, and when its disk has left.
func (s *shipper) connect(ctx context.Context) error {
	repository, err := s.repository(s.plan.repo())
	if err != nil {
		return err
	}
	// The branch stays, in case the disk comes back. Until then, its moment cannot be restored.
	displaced := s.to.repo != nil && !repository.automounted.Load() && s.to.repo.Displaced(ctx)
	if displaced {
		s.update((*progress).forgetMoment)
	}
	if !s.failed && !displaced && repository.isOpenAs(s.to.repo) {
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
	s.stored = time.Now()
	// What has failed or was checked before says nothing about this opening.
	s.audited = time.Time{}
	s.nextBase = time.Time{}
	s.baseFailures = 0
	s.update(func(p *progress) { p.basing = nil })
	return nil
}

// ship uploads the changes since b's newest moment (its tip) as one segment, and makes the result the new tip. It
// reports whether there was anything to upload. If the changes are too large for a segment, it drops b instead, so that
// a new base (whole backup) follows.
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
	// inDoubt means that the repository may have a later moment than the tip, which a new segment must supersede.
	changed = b.inDoubt || !b.tip.Shows(head, changes)
	if changed {
		if err := s.appendSegment(ctx, b, head, changes, now); err != nil {
			return true, err
		}
		b.to.present.noteShipped(now)
		s.stored = now
	}

	b.current = now
	b.lag = lag
	s.reached(b, cut.Mark.Position)
	return changed, nil
}

// reached records for the status that the newest backed-up moment, b.tip, shows the copy as it was at the position
// covered. It also lets the journal trim the entries before that moment.
func (s *shipper) reached(b *branch, covered events.Position) {
	// The message that ends at the tip is kept too. After a restart, its chain proves that the journal continues the tip.
	s.opened.Journal.Hold(s.plan.Name, b.tip.Position-1)
	s.update(func(p *progress) {
		if series := s.opened.series[s.plan.Name]; series != nil && p.base == "" {
			series.relisted.Notify() // the first base gives the schedule something to verify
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

// report sets *failure, which is one of the error fields of s.progress, to err. A nil err clears the field. Only the
// first of several failures in a row is logged and emitted as an event.
func (s *shipper) report(ctx context.Context, failure *error, err error) {
	if err != nil && *failure == nil && ctx.Err() == nil {
		s.cfg.Log.Warn("a continuous backup has failed, and is tried again", "schedule", s.plan.Name, "error", err)
		s.cfg.Emit(s.plan.repo(), events.BackupFailed, fmt.Sprintf("schedule %s, continuous: %v", s.plan.Name, err))
	}
	s.update(func(*progress) { *failure = err })
}
