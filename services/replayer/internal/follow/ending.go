package follow

import (
	"context"
	"errors"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
)

const (
	// endingGrace is how long a replica that has heard of its directory's removal waits for policy to end it. After that
	// it shows its errors again.
	endingGrace = 30 * time.Second
	// While no peer has the directory, a replica waits between attempts for the length of that absence divided by
	// absenceShare, but at most for absenceDelayMax.
	absenceShare    = 4
	absenceDelayMax = 5 * time.Minute
)

// SetEnding records whether the site that the replica has followed says that it has removed the directory. When a
// removal is first heard of, SetEnding also publishes it with the directory's usage, so that the policy service ends
// the replica soon.
func (st *Status) SetEnding(ctx context.Context, removed bool) {
	st.mu.Lock()
	news := removed && st.endingSince.IsZero()
	if news {
		st.endingSince = time.Now()
	} else if !removed {
		st.endingSince = time.Time{}
	}
	st.mu.Unlock()
	if !news {
		return
	}
	if usage, _ := st.usage(); usage != nil {
		usage.Ending = true
		// This is only a shortcut. If the report is lost, the policy service checks for the removal later by itself.
		st.dir.publishUsage(ctx, usage)
	}
}

// IsEnding reports whether the replica has recently heard that its primary has removed the directory, and now waits for
// the policy service to end it.
func (st *Status) IsEnding() bool {
	st.mu.Lock()
	defer st.mu.Unlock()
	return st.ending()
}

// ending is IsEnding for a caller that holds mu.
func (st *Status) ending() bool {
	return !st.endingSince.IsZero() && time.Since(st.endingSince) < endingGrace
}

// describeEnd shows in s that the primary has removed the directory, so that the replica has ended or is about to end.
// If the copy is open, it is then shown as stopped and without errors. describeEnd also sets s.Absent if the replica
// fails because the peers have no such directory. The caller holds mu.
func (st *Status) describeEnd(s *api.Status) {
	if settings := st.dir.Settings(); settings.HasEnded() {
		s.Ended = &settings.Ended
	}
	s.Ending = s.Ended == nil && st.ending()
	if st.openCopy != nil && (s.Ended != nil || s.Ending) {
		s.State = string(Stopped)
		s.Error = ""
		s.Split = nil
		s.Outage = nil
		s.Lag.SilentFor = 0
	}
	s.Absent = s.State == string(Errored) && (s.Absent || isAbsence(st.err))
}

// isEmpty reports whether the copy, whose status is s, holds no data at all. It must have no image, no trash, no
// restore point and no old copy that a resync has replaced. It must also have no unapplied entries, which could create
// an image.
func (c *Copy) isEmpty(s api.Status) bool {
	if s.Contents == nil || s.Contents.Images+len(s.Quarantined) > 0 || s.Applied.Position < s.Position.Position {
		return false
	}
	_, points, _ := c.Store.RestorePoints().Points()
	// An inconsistent copy may not show all its data yet. It counts as empty only if it has no position at all.
	settled := c.Consistent() || s.Position == events.Mark{}
	return settled && len(points)+len(c.Store.Trash().Images())+len(c.Conflicts.Stores()) == 0
}

// isAbsence reports whether err means that every peer has answered, and has no directory of the name.
func isAbsence(err error) bool {
	failed := siteErrors(err)
	otherFailure := func(e SiteError) bool { return !errors.As(e.Err, new(AbsentError)) }
	return len(failed) > 0 && !slices.ContainsFunc(failed, otherFailure)
}

// AbsentError is the [fault.NotFound] with which a site says that it has no directory of the name.
type AbsentError struct{ error }

// Unwrap returns the site's answer.
func (e AbsentError) Unwrap() error { return e.error }

// MarkAbsent turns a site's [fault.NotFound] for a directory's name into an [AbsentError].
func MarkAbsent(err error) error {
	if fault.CodeOf(err) == fault.NotFound {
		return AbsentError{err}
	}
	return err
}

// AbsenceDelay takes the error of a failed attempt to follow, and returns the least time to wait before the next
// attempt. The delay is zero unless both this attempt and the previous one found that no peer has the directory. It
// then grows with the length of that absence.
func (st *Status) AbsenceDelay(err error) time.Duration {
	st.mu.Lock()
	defer st.mu.Unlock()
	switch {
	case !isAbsence(err):
		st.absentSince = time.Time{}
	case st.absentSince.IsZero():
		st.absentSince = time.Now()
	default:
		return min(time.Since(st.absentSince)/absenceShare, absenceDelayMax)
	}
	return 0
}

// HasEnded reports whether the directory is an ended replica. Its copies then delete nothing until the operator has chosen.
func (d *Directory) HasEnded() bool { return d.Config.OwnerSettings(d.ID).HasEnded() }
