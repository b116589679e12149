package overview

import (
	"cmp"
	"math"

	"tidemark/events"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/condition"
)

// ShownLag returns the lag to display: at a replica its own lag, and at a primary the lag of its worst replica. A
// primary learns of a replica's progress only at checkpoints, and so overestimates the lag. It therefore ignores a
// following replica unless the lag exceeds [DefaultRPO]. The seconds keep growing while there is no contact.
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
	return " for " + quantity.Seconds(math.Round(seconds))
}

// silenceOf returns for how long the replica at the site of cause c has been silent, as in " for 2m0s". It returns ""
// if that replica is not silent.
func (m Mirror) silenceOf(c sharedCause) string {
	for _, r := range m.Replicas {
		if r.Site == c.of && r.State == api.ReplicaSilent {
			return silenceSuffix(r.SilentFor)
		}
	}
	return ""
}

// successorWarning reports a replica that still follows a former primary, although another site has been promoted over
// that primary. Only the former primary's site can resolve this without a loss, so the remedies point to the status
// there.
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
