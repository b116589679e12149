package overview

import (
	"cmp"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/condition"
)

// ShownLag returns a replica's own lag, or at a primary that of its worst replica. A primary sees only checkpoints, so
// a replica that follows counts only beyond [DefaultRPO]. As at a replica, the seconds grow while there is no contact.
func (m Mirror) ShownLag() api.Lag {
	worst := m.Lag
	for _, r := range m.Replicas {
		r.Seconds = max(r.Seconds, r.SilentFor)
		counts := r.State != api.ReplicaFollowing || r.Seconds > DefaultRPO.Seconds()
		if counts && r.Seconds > worst.Seconds {
			worst = r.Lag
		}
	}
	return worst
}

// FollowerStateText describes the state of a journal's follower, and how long it has been silent.
func FollowerStateText(stored events.ClientState, silentFor float64) string {
	state := api.ShownState(stored, silentFor)
	if state == events.ClientDisconnected && silentFor > 0 {
		state += ", " + events.ClientState(api.ReplicaSilent)
	}
	return string(state) + silenceSuffix(silentFor)
}

// silenceSuffix returns the words that follow "unheard", or "" if there is no silence.
func silenceSuffix(seconds float64) string {
	if seconds == 0 {
		return ""
	}
	return " for " + wholeSeconds(seconds)
}

// silenceOf is [silenceSuffix] for a cause that is a silent replica, and "" for any other.
func (m Mirror) silenceOf(c sharedCause) string {
	for _, r := range m.Replicas {
		if r.Site == c.of && r.State == api.ReplicaSilent {
			return silenceSuffix(r.SilentFor)
		}
	}
	return ""
}

// successorWarning reports a replica that follows a former primary. Only that site can end this without a loss.
func (row Row) successorWarning() Warning {
	successor := row.Successor.Site
	former := cmp.Or(row.Primary, "its former primary")
	var status hints.Line
	if row.Primary != "" {
		status = hints.Line{hints.Place{Site: row.Primary}.Step("status")}
	}
	if row.Successor.Recreated {
		return row.warning(condition.ReplicaStalled, hints.Do("choose one, as the status at "+former+" offers", status...),
			"it follows %s, but %s has removed that directory, and has a newer one of its name", former, successor)
	}
	if successor == row.site && row.Successor.Replaced { // this site has since given up its promotion
		return row.warning(condition.ReplicaStalled, hints.Do("let "+former+" take writes again, as the status there offers", status...),
			"no site takes writes: it follows %s, which still counts as replaced by this site", former)
	}
	do := hints.Do("both take writes: choose one, as the status at "+former+" offers", status...)
	if row.Successor.Replaced {
		do = hints.Do("fail back at "+former+", as the status there offers", status...).
			Or("let this site reach " + successor + " as a peer, and it turns there by itself")
	}
	return row.warning(condition.ReplicaStalled, do,
		"it follows %s, and lacks the writes at %s, which was promoted over that site", former, successor)
}
