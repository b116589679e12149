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

// SetEnding records whether the site that the copy has followed says that the directory is removed.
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
		st.dir.publishUsage(ctx, usage) // policy also checks without it, only later
	}
}

// IsEnding reports whether the copy waits for policy to end it.
func (st *Status) IsEnding() bool {
	st.mu.Lock()
	defer st.mu.Unlock()
	return st.ending()
}

// ending is IsEnding for a caller that holds mu.
func (st *Status) ending() bool {
	return !st.endingSince.IsZero() && time.Since(st.endingSince) < endingGrace
}

// describeEnd shows an open copy that has ended, or is about to, as stopped. The caller holds mu.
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

// isEmpty reports whether a copy with the status s has no image, trash, history or replaced copy, and no entries that
// could bring one.
func (c *Copy) isEmpty(s api.Status) bool {
	if s.Contents == nil || s.Contents.Images+len(s.Quarantined) > 0 || s.Applied.Position < s.Position.Position {
		return false
	}
	_, points, _ := c.Store.RestorePoints().Points()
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

// RecordAnswer takes the result of asking a peer for the directory.
func (st *Status) RecordAnswer(peer events.PeerAdded, err error) {
	st.mu.Lock()
	defer st.mu.Unlock()
	if errors.As(err, new(AbsentError)) {
		st.absentAt[peer.Site] = SiteError{Peer: peer, Err: err}
	} else {
		delete(st.absentAt, peer.Site)
	}
}

// AbsenceDelay records how an attempt to follow has failed. It returns the least time until the next one, which is zero
// unless the directory is absent, and was so before.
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
