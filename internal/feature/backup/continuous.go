package backup

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/feature/backup/repo"
	"tidemark/internal/proto/api"
	"tidemark/internal/store/lineage"
)

const (
	// A base is followed by a new one after this time, or so many segments or ranges. They bound the time and the memory
	// that it takes to open a moment.
	baseInterval    = 24 * time.Hour
	baseSegmentsMax = 10_000
	baseRangesMax   = 1 << 20
	// auditInterval is how often a shipper lists what it has stored, while it ships.
	auditInterval = time.Hour
	// headIntervals is how many intervals pass before a segment is followed by a read of its base's head. With intervals
	// above headIntervalMax only [Repository.watch] looks, or the two would exceed four requests for each.
	headIntervals   = 3
	headIntervalMax = 30 * time.Second
	// uploadTimeout is what the newest moment's age may exceed two intervals by, before it counts as late.
	uploadTimeout = 10 * time.Second
)

func (p Plan) interval() time.Duration {
	return time.Duration(p.Settings.Backup.ContinuousSeconds) * time.Second
}

func (p Plan) keep() time.Duration {
	return time.Duration(p.Settings.Backup.ContinuousKeepSeconds) * time.Second
}

// outgrown reports whether a continuous backup should start over with a new base (whole backup). t is its newest
// moment. A new base is due if too many segments or ranges of changes build on the present base, or if that base is too
// old. A base that is dated far in the future counts as old too: segments expire only together with their base, so they
// would otherwise pile up.
func (p Plan) outgrown(t repo.Tip, now time.Time) bool {
	if t.Segments() >= baseSegmentsMax || t.Ranges >= baseRangesMax {
		return true
	}
	baseAge := now.Sub(t.Base.Started.Time()).Abs()
	return baseAge >= min(p.keep(), baseInterval)
}

// auditDue reports whether a continuous backup should be audited (checked in the repository and cleaned up) again. last
// is the time of the previous audit. Audits are more frequent if active is set, which means that the directory is
// changing.
func (p Plan) auditDue(last, now time.Time, active bool) bool {
	elapsed := now.Sub(last)
	return elapsed >= idleInterval || (active && elapsed >= min(p.keep(), auditInterval))
}

// headCheckDue reports whether a shipper should check again that the repository still has the head (the describing
// object) of its base. last is the time of the previous check. For long intervals the answer is always no; see
// [headIntervals].
func (p Plan) headCheckDue(last, now time.Time) bool {
	interval := p.interval()
	return interval <= headIntervalMax && now.Sub(last).Round(interval) >= headIntervals*interval
}

// hasPaused reports whether a shipper has stored nothing for so long that more checks of its next segment keep it
// within four requests for each interval. last is the time of its last segment.
func (p Plan) hasPaused(last, now time.Time) bool {
	return now.Sub(last).Round(p.interval()) >= headIntervals*p.interval()
}

// superseded returns the bases (whole backups) that a continuous backup no longer needs. bases is sorted oldest first.
// The newest base that is older than the retention, and not lost, is still needed to restore the start of the retention
// period. All bases before that one are superseded. The exception is a base that may hold an image which is now
// quarantined, because later bases omit that image.
func superseded(
	bases []repo.Backup, old func(events.Position, events.Instant) bool, lost func(id string) bool, quarantined []repo.Image,
) []repo.Backup {
	precedesQuarantine := func(b repo.Backup) bool {
		return slices.ContainsFunc(quarantined, func(image repo.Image) bool { return !slices.Contains(b.Omitted, image.Names[0]) })
	}
	for i, b := range slices.Backward(bases) {
		if old(b.Position, b.Started) && !lost(b.ID) {
			return slices.DeleteFunc(slices.Clone(bases[:i]), precedesQuarantine)
		}
	}
	return nil
}

// reaches reports whether a position is part of a history.
func reaches(h lineage.History, at events.Position) bool { return at <= h.End.Position && !h.Lacks(at) }

// passesThrough reports whether a backup shows a state that is in the copy's history h. The position alone does not
// prove that, because two histories may have used the same tag number. So the chains of the tag's claim must agree too.
func passesThrough(h lineage.History, b repo.Backup) bool {
	if b.History != h.ID || !reaches(h, b.Position) || len(b.Claims) == 0 {
		return false
	}
	lastClaim := b.Claims[len(b.Claims)-1]
	return lastClaim.Chain == claimOf(h.Tags, b.Position).Chain
}

func baseLost(id string) error {
	return fmt.Errorf("its base %s, or a segment of that, is damaged or was removed", id)
}

// progress is what a shipper has achieved.
type progress struct {
	began time.Time
	// moment is the newest that the repository has confirmed, or zero. It shows the copy as that was at the position covered,
	// and at the time current. Those two also advance while there is no image to back up.
	moment  repo.Moment
	base    string
	covered events.Position
	current time.Time
	lag     api.Lag // of a replica at that time

	// makesBase is set while a base is being made, and awaitsRestore while a restore suspends the uploads.
	makesBase, awaitsRestore bool
	// loss says why the newest moment cannot be restored. The others are the errors of the last upload, base and audit.
	loss, shipping, basing, removing error
}

// forgetMoment records that no moment is known which can be restored.
func (p *progress) forgetMoment() {
	p.moment = repo.Moment{}
	p.base = ""
	p.current = time.Time{}
}

// duringRestore keeps a continuous backup from counting as late while a restore into the directory suspends it. job is
// the position at which the restore began. If the backup lacks only the two journal entries that began the restore, it
// counts as up to date now, because no guest writes during the restore.
func (p *progress) duringRestore(job events.Position, now time.Time) {
	if !p.current.IsZero() && p.covered+2 >= job {
		p.current = now
	}
}

// assess returns the status of a continuous backup: its newest restorable moment, the age of that moment, and whether
// the backup is late. end is the position that the backup should reach, and lost reports whether a backup is damaged or
// gone. Lateness follows from the age and not from recorded failures, because an upload that hangs records no failure.
// The failures only supply the explanation.
func (p progress) assess(interval time.Duration, end events.Position, lost func(id string) bool, now time.Time) *api.ContinuousBackup {
	p.shipping = upToDate(p.shipping)
	p.basing = upToDate(p.basing)
	if p.base != "" && lost(p.base) {
		p.loss = baseLost(p.base)
	}
	if p.loss != nil {
		return &api.ContinuousBackup{Late: true, Error: prose.Of(cmp.Or(p.shipping, p.basing, p.loss))}
	}

	out := &api.ContinuousBackup{ID: p.moment.ID, Position: p.moment.Position}
	age := max(0, now.Sub(p.current))
	if !p.current.IsZero() && p.covered == end {
		age = 0
	}
	if out.ID != "" {
		out.AgeSeconds = age.Seconds()
	}

	slow := errors.New("the uploads do not keep up with the changes, or the repository does not answer")
	if p.makesBase {
		slow = errors.New("it is making a base, which is a whole backup")
	} else if p.awaitsRestore {
		slow = errRestoring
	}
	repositoryGone := fault.CodeOf(p.shipping) == fault.NotFound // then even the moment of an idle directory is lost
	// The time before the shipper began does not count toward lateness.
	tooOld := min(age, now.Sub(p.began)) > 2*interval+uploadTimeout
	out.Late = tooOld || repositoryGone
	switch {
	case out.Late:
		out.Error = prose.Of(cmp.Or(p.shipping, p.basing, slow))
	case p.basing != nil:
		out.Error = prose.Sprintf("make a new base: %s", p.basing)
	case p.removing != nil:
		out.Error = prose.Sprintf("check its segments, or remove the expired ones: %s", p.removing)
	}
	return out
}
