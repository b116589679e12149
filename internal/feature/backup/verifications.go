package backup

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/wait"
	"tidemark/internal/feature/backup/repo"
	"tidemark/internal/job"
)

// verifiedName is the file in a copy's folder that says, by schedule, when its last verification has ended, as JSON. A
// copy without it verifies at once, so a take-over or a lost file never puts a verification off.
const verifiedName = "backups-verified"

// verification is the state of the verifications of a series.
type verification struct {
	Repo string `json:"repo"`
	// Of is the [repo.Repository.Identity] that was verified. Release 0.6.0 has recorded none.
	Of string `json:"of,omitempty"`
	// Absent has the verifications of the repositories that were in its place before, the latest first.
	Absent []verification `json:"absent,omitempty"`

	Ended events.Instant `json:"ended"` // the last that has read everything; zero: none
	// LostBases are kept here, because the repository records only other damage.
	LostBases []string  `json:"lost_bases,omitempty"`
	rechecked time.Time // whether they are still lost
	// began is set while one runs or waits for its turn.
	began   time.Time
	failure error
}

// absentMax bounds [verification].Absent. A repository that has dropped out is verified at its return.
const absentMax = 32

// about returns the state for the repository with an identity, and keeps the present one for the return of its own. An
// empty identity changes nothing.
func (v verification) about(identity string) verification {
	if v.Of == "" || identity == "" || v.Of == identity {
		v.Of = cmp.Or(v.Of, identity)
		return v
	}
	next := verification{Of: identity}
	absent := []verification{{Repo: v.Repo, Of: v.Of, Ended: v.Ended, LostBases: v.LostBases}}
	for _, other := range v.Absent {
		if other.Of == identity {
			next = other
		} else if len(absent) < absentMax {
			absent = append(absent, other)
		}
	}
	next.Absent = absent
	return next
}

func (p Plan) verifyInterval() time.Duration {
	return time.Duration(p.Settings.Backup.VerifySeconds) * time.Second
}

// left returns the time until the next verification, which is not positive if that is due.
func (v verification) left(p Plan, now time.Time) time.Duration {
	if v.Repo != p.repo() || v.Ended.Time().After(now) {
		return 0
	}
	return v.Ended.Time().Add(p.verifyInterval()).Sub(now)
}

// trouble returns what is wrong with the verification of a schedule's backups, or "" if nothing is. The text names the
// action that fails, such as "verify its backups: ...". A verification may have failed, have found a backup without its
// describing object, or be long overdue.
func (v verification) trouble(p Plan, now time.Time) string {
	from := v.began
	if v.Ended != 0 {
		from = v.Ended.Time()
	}
	switch {
	case p.verifyInterval() == 0: // the plan does not verify
	case v.failure != nil:
		return "verify its backups: " + upToDate(v.failure).Error()
	case len(v.LostBases) > 0 && v.Repo == p.repo():
		id := v.LostBases[0]
		return fmt.Sprintf("verify backup %s, which may be of this directory: put the missing object %s back, or remove that backup",
			id, repo.HeadPattern(id))
	case !from.IsZero() && now.Sub(from) > max(2*p.verifyInterval(), lateTimeout):
		return "verify its backups as often as it should"
	}
	return ""
}

// runVerifications verifies the series whenever that is due, until ctx ends. It runs beside the backups, because it may
// take longer than their period.
func (s *series) runVerifications(ctx context.Context) {
	v := s.readVerified()[s.name]
	s.setVerified(v)
	backoff := wait.Backoff{First: retryIntervalMin, Max: retryIntervalMax}
	var seen listing
	for ctx.Err() == nil {
		relisted := s.relisted.Watch() // also after each change of the plan
		p, _ := s.opened.plan(s.name)
		s.mu.Lock()
		shipper := s.opened.shippers[s.name]
		hasBase := shipper != nil && shipper.progress.base != ""
		hasBackups := s.listed.repo == p.repo() && (len(s.listed.backups) > 0 || hasBase)
		v = v.about(s.listed.identity())
		// A disk that has arrived may be a clone of the one that was verified.
		swapped := seen.from != nil && s.listed.arrivals != seen.arrivals && v.Ended != 0
		if swapped {
			v.Ended = 0
		}
		seen = s.listed
		s.verified = v
		s.mu.Unlock()
		if swapped {
			s.saveVerified(v)
		}
		wanted := p.verifyInterval() > 0 && hasBackups
		readable := s.cfg.Repositories.watchReadable(p.repo())

		var tick <-chan time.Time
		v = s.recheckLostBases(ctx, v)
		if len(v.LostBases) > 0 {
			tick = time.After(watchInterval)
		}
		switch left := v.left(p, time.Now()); {
		case !wanted:
		case left > 0:
			tick = time.After(min(left, clockInterval))
		default:
			v = s.verifyOnce(ctx, p, v)
			if v.failure == nil {
				if shipper != nil {
					// A verification cannot notice that the newest segment of a continuous backup is gone. The
					// shipper knows that segment, so it is asked to check.
					shipper.auditWanted.Store(true)
				}
				backoff.Reset()
				continue
			}
			tick = time.After(backoff.Next())
		}

		select {
		case <-tick:
		case <-relisted:
		case <-readable:
		case <-ctx.Done():
		}
	}
}

func (s *series) setVerified(v verification) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.verified = v
}

// verifyOnce verifies the schedule's backups, emits events about damage and failure, and returns the updated state v. A
// verification that finds damage counts as successful.
func (s *series) verifyOnce(ctx context.Context, p Plan, v verification) verification {
	v.began = time.Now()
	s.setVerified(v)
	result, err := s.verify(ctx, p)
	if fault.CodeOf(err) == fault.NotFound { // a backup has expired between its listing and its reading
		result, err = s.verify(ctx, p)
	}

	if ids := slices.Sorted(maps.Keys(result.Damaged)); len(ids) > 0 {
		detail := fmt.Sprintf("%d of %d backups; %s: %s", len(ids), result.Backups, ids[0], result.Damaged[ids[0]])
		s.cfg.Emit(p.repo(), events.BackupDamaged, detail)
	}
	if err == nil {
		v = verification{Repo: p.repo(), Of: v.Of, Absent: v.Absent, Ended: events.InstantOf(time.Now()), LostBases: result.LostBases}
		s.saveVerified(v)
	} else if v.failure == nil && ctx.Err() == nil {
		s.cfg.Emit(p.repo(), events.BackupFailed, fmt.Sprintf("schedule %s: verify its backups: %v", p.Name, err))
	}
	v.began = time.Time{}
	v.failure = err
	s.setVerified(v)
	return v
}

// recheckLostBases checks again the bases (whole backups) that the last verification found missing, and returns v
// without those that no longer count as lost. So their warning ends before the next verification. It checks at most
// once per [watchInterval], and ignores errors.
func (s *series) recheckLostBases(ctx context.Context, v verification) verification {
	if len(v.LostBases) == 0 || time.Since(v.rechecked) < watchInterval {
		return v
	}
	repository, err := s.repository(v.Repo)
	if err != nil {
		return v
	}
	opened, err := repository.open(ctx)
	if err != nil || opened.Identity() != v.Of {
		return v
	}
	v.rechecked = time.Now()
	v.LostBases = slices.DeleteFunc(slices.Clone(v.LostBases), func(id string) bool {
		lost, err := opened.IsStillLost(ctx, id)
		return !lost && err == nil
	})
	s.saveVerified(v)
	s.setVerified(v)
	return v
}

// verify reads all backups of the schedule p to check them. It includes the directory's backups whose head (the
// describing object) is unreadable or lost, because they may belong to this schedule too.
func (s *series) verify(ctx context.Context, p Plan) (none repo.Verified, _ error) {
	repository, err := s.repository(p.repo())
	if err != nil {
		return none, err
	}
	if err := repository.verifying.Acquire(ctx, 1); err != nil {
		return none, err
	}
	defer repository.verifying.Release(1)
	repository.refresh(ctx) // a backup whose head is gone would go unnoticed below
	opened, err := s.openToVerify(ctx, repository)
	if err != nil {
		return none, repository.explain(err)
	}

	list := opened.List
	if p.interval() > 0 { // the schedule is a continuous backup
		list = opened.ListWithLost
	}
	all, err := list(ctx, s.cfg.Directory.String())
	var ids []string
	for _, l := range all {
		own := l.Scheduled.Series == s.seriesOf(s.opened, p) || s.ownsBase(s.opened, p, l.Backup)
		ownComplete := l.State == repo.Complete && own
		unreadable := l.State == repo.Unreadable && !repository.present.lacks(l.ID)
		if ownComplete || unreadable || l.IsLostBase() {
			ids = append(ids, l.ID)
		}
	}
	if err != nil || len(ids) == 0 {
		return none, repository.explain(err)
	}

	meter := job.NewMeter(yieldingWhile(s.cfg.Load.Busy), job.Fixed(p.Settings.Backup.Bandwidth))
	result, err := opened.Verify(ctx, ids, meter)
	if err == nil { // in a bucket that was replaced meanwhile, all backups would only seem to have been removed
		_, err = repository.openSame(ctx, opened)
	}
	return result, repository.explain(err)
}

// openToVerify opens the repository, unless it is another than the one for which the verification will be recorded.
func (s *series) openToVerify(ctx context.Context, repository *Repository) (*repo.Repository, error) {
	opened, err := repository.open(ctx)
	s.mu.Lock()
	defer s.mu.Unlock()
	if err == nil && opened.Identity() != s.verified.Of {
		return nil, repo.Replaced()
	}
	return opened, err
}

// readVerified returns the recorded verifications by schedule, and none if the file is missing or unreadable.
func (s *series) readVerified() map[string]verification {
	var all map[string]verification
	data, err := vfs.ReadWhole(s.cfg.FS, filepath.Join(s.cfg.Folder, verifiedName))
	if err != nil || json.Unmarshal(data, &all) != nil || all == nil {
		return map[string]verification{}
	}
	return all
}

// saveVerified records the series' verification, and drops those of schedules that are gone.
func (s *series) saveVerified(v verification) {
	s.saving.Lock()
	defer s.saving.Unlock()
	all := s.readVerified()
	maps.DeleteFunc(all, func(name string, _ verification) bool {
		_, planned := s.opened.plan(name)
		return !planned
	})
	all[s.name] = v
	data, err := json.Marshal(all)
	if err == nil {
		err = vfs.WriteWhole(s.cfg.FS, filepath.Join(s.cfg.Folder, verifiedName), data)
	}
	if err != nil {
		s.cfg.Log.Warn("the time of a verification cannot be recorded, so a restart repeats it", "schedule", s.name, "error", err)
	}
}
