package backup

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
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
	// above headIntervalMax only [Repository.watch] looks, or the two would exceed three requests for each.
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

// outgrown reports whether a new base should follow a tip, because its base has too many segments or ranges, or is too
// old. Segments expire only together with their base, so a base that is dated far in the future counts as old too.
func (p Plan) outgrown(t repo.Tip, now time.Time) bool {
	if t.Segments() >= baseSegmentsMax || t.Ranges >= baseRangesMax {
		return true
	}
	baseAge := now.Sub(t.Base.Started.Time()).Abs()
	return baseAge >= min(p.keep(), baseInterval)
}

// auditDue reports whether an audit should follow the one at last. An active shipper audits more often than an idle one.
func (p Plan) auditDue(last, now time.Time, active bool) bool {
	elapsed := now.Sub(last)
	return elapsed >= idleInterval || (active && elapsed >= min(p.keep(), auditInterval))
}

// headCheckDue reports whether to read the base's head again, which was done at last. See [headIntervals].
func (p Plan) headCheckDue(last, now time.Time) bool {
	interval := p.interval()
	return interval <= headIntervalMax && now.Sub(last).Round(interval) >= headIntervals*interval
}

// superseded returns the bases that precede the newest base which is both old and not lost. bases is sorted oldest first.
// A base from before a quarantine is never superseded, because later ones omit the quarantined image.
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

// passesThrough reports whether a copy's history has the moment of a backup. Two histories may have used one tag.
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
	lag     float64 // of a replica at that time, in seconds

	makesBase, awaitsRestore         bool
	loss, shipping, basing, removing error
}

// forgetMoment records that no moment is known which can be restored.
func (p *progress) forgetMoment() {
	p.moment = repo.Moment{}
	p.base = ""
	p.current = time.Time{}
}

// duringRestore keeps the newest moment current while a restore runs, if that moment lacks only the two entries which began
// the restore's job. No guest writes meanwhile.
func (p *progress) duringRestore(job events.Position, now time.Time) {
	if !p.current.IsZero() && p.covered+2 >= job {
		p.current = now
	}
}

// assess compares the newest moment with the copy and the clock. Failures only explain an age: a shipper that hangs has none.
func (p progress) assess(interval time.Duration, end events.Position, lost func(id string) bool, now time.Time) *api.ContinuousBackup {
	p.shipping = upToDate(p.shipping)
	p.basing = upToDate(p.basing)
	if p.base != "" && lost(p.base) {
		p.loss = baseLost(p.base)
	}
	if p.loss != nil {
		return &api.ContinuousBackup{Late: true, Error: cmp.Or(p.shipping, p.basing, p.loss).Error()}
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
	tooOld := min(age, now.Sub(p.began)) > 2*interval+uploadTimeout
	out.Late = tooOld || repositoryGone
	switch {
	case out.Late:
		out.Error = cmp.Or(p.shipping, p.basing, slow).Error()
	case p.basing != nil:
		out.Error = "make a new base: " + p.basing.Error()
	case p.removing != nil:
		out.Error = "check its segments, or remove the expired ones: " + p.removing.Error()
	}
	return out
}
