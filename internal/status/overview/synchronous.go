package overview

import (
	"time"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/hints"
)

// SynchronyRemark describes since when and why a synchronous directory is not synchronous. It returns "" if it is, or
// is not configured to be.
func (m Mirror) SynchronyRemark() string {
	s := m.Synchronous
	if s == nil || s.State == api.Synchronous {
		return ""
	}
	what := "flushes wait for another site"
	if s.State == api.Degraded {
		what = "flushes are safe at this site only"
	}
	return what + " since " + s.Since.Time().Format(time.RFC3339) + ": " + s.Why
}

// synchronyWarnings reports a synchronous directory whose flushes no other site confirms.
func (d Line) synchronyWarnings() []Warning {
	remark := d.SynchronyRemark()
	if remark == "" || d.Synchronous.Starting {
		return nil
	}
	do := "bring a replica back: it is synchronous again by itself"
	if d.Synchronous.State == api.Waiting {
		do = "bring a replica back" + Or + hints.Command("mirror", "set", d.Directory, "--when-away", string(events.AwayDegrade))
	}
	return []Warning{d.warning(Broken, do, "%s: %s", d.Synchronous.State, remark)}
}

// withSynchrony appends the synchronous state, if there is one, to the state of a primary.
func (m Mirror) withSynchrony(state string) string {
	if m.Synchronous == nil {
		return state
	}
	return state + ", " + string(m.Synchronous.State)
}

// synchronySetting describes a directory's synchronous setting.
func synchronySetting(d api.Directory) string {
	text := "synchronous (when away: " + string(d.WhenAway) + ")"
	if d.Role != events.Master {
		text += " once it is primary here"
	}
	return text
}
