package overview

import (
	"cmp"
	"fmt"
	"math"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/condition"
)

// hindranceRow says how a primary reports a kind of hindrance.
type hindranceRow struct {
	condition condition.Name
	// explains are the states of a replica that it can be the cause of.
	explains []api.ReplicaState
	// remark follows "replica SITE".
	remark string
	// message follows "site SITE". Its arguments are the directories and the bandwidth.
	message string
}

// hindranceRowOf returns how a primary reports a kind of hindrance: the condition, the replica states that the
// hindrance can explain, a short remark, and the format of the warning's message. It returns false for an unknown kind,
// and for a disconnection.
func hindranceRowOf(kind api.HindranceKind) (hindranceRow, bool) {
	var (
		lagging = []api.ReplicaState{api.ReplicaLagging}
		silent  = []api.ReplicaState{api.ReplicaSilent}
		// An error explains neither an awaited nor a disconnected replica. A replica is awaited when its primary has just
		// opened, and the primary's absence has then caused most errors. A disconnected replica needs a resync anyway.
		failing  = []api.ReplicaState{api.ReplicaLagging, api.ReplicaSyncing, api.ReplicaSilent, missing}
		anyState = append(slices.Clip(failing), api.ReplicaAwaited, api.ReplicaDisconnected)
	)
	switch kind {
	case api.HindrancePaused:
		return hindranceRow{condition.ReplicaLagging, anyState, "is paused", "has paused its replica of %[1]s"}, true
	case api.HindranceMirroringOff:
		return hindranceRow{
			condition.ReplicaStalled, anyState, "has mirroring off",
			"has turned mirroring off, so it does not follow %[1]s",
		}, true
	case api.HindranceDiskFull:
		return hindranceRow{
			condition.ReplicaLagging, anyState, "has a full disk",
			"has no room for its replica of %[1]s: its disk is full",
		}, true
	case api.HindranceRetentionFull:
		return hindranceRow{
			condition.RetentionStalled, anyState, "has no room for its past",
			"has stopped its replica of %[1]s, so that it drops nothing of the past that it retains",
		}, true
	case api.HindranceNoQuorum:
		return hindranceRow{
			condition.ReplicaStalled, anyState, "has no quorum",
			"answers, but has no quorum, so it does not follow %[1]s",
		}, true
	case api.HindranceDiverged:
		return hindranceRow{
			condition.ReplicaStalled, anyState, "has diverged",
			"has writes to %[1]s that this site lacks, so it does not follow",
		}, true
	case api.HindranceError:
		return hindranceRow{condition.ReplicaStalled, failing, "has an error", "answers, but an error stops its replica of %[1]s"}, true
	case api.HindranceQueued:
		return hindranceRow{condition.CopySyncing, anyState, "is queued", "has queued its copy of %[1]s, until other syncs have ended"}, true
	case api.HindranceResync:
		return hindranceRow{condition.CopySyncing, anyState, "is resyncing", "is making a new copy of %[1]s"}, true
	case api.HindranceCapped:
		return hindranceRow{
			condition.ReplicaLagging, lagging, "lags under a cap",
			"lags on %[1]s, because it caps what it receives from this site at %[2]s/s",
		}, true
	case api.HindranceLimited:
		return hindranceRow{
			condition.ReplicaLagging, lagging, "lags under a limit",
			"lags, because it limits its replica of %[1]s to %[2]s/s",
		}, true
	case api.HindranceDelayed:
		return hindranceRow{
			condition.ReplicaLagging, lagging, "lags by its delay",
			"delays its replica of %[1]s for so long that the journal here may stop waiting for it",
		}, true
	case api.HindranceUnhosted:
		return hindranceRow{
			condition.ReplicaStalled, silent, "does not run",
			"answers, but runs no replica of %[1]s: it lacks a quorum, or one of its services",
		}, true
	case api.HindranceUnexplained:
		return hindranceRow{condition.ReplicaUnheard, silent, "does not follow", "answers, but its replica does not follow %[1]s"}, true
	case api.HindranceDisconnected: // that is also the state of a replica, which has its own warning
	}
	return hindranceRow{}, false
}

// hindrance returns the condition and texts for a cause that is a hindrance. It returns false for any other cause.
func (c sharedCause) hindrance() (hindranceRow, bool) {
	return hindranceRowOf(api.HindranceKind(c.state))
}

// hindranceAt returns the hindrance that a site's replica has reported to this primary, or zero if there is none.
func (m Mirror) hindranceAt(site string) api.KnownHindrance {
	h, _ := lists.Find(m.Hindrances, func(h api.KnownHindrance) bool { return h.Site == site })
	return h
}

// causeAt returns the cause to report for a site's replica that is in the given state. If the replica has reported a
// hindrance that can explain the state, the cause has the hindrance's kind in place of the state. Otherwise the cause
// is the state itself.
func (m Mirror) causeAt(site string, state api.ReplicaState) sharedCause {
	kind := m.hindranceAt(site).Kind
	if kind == "" {
		return sharedCause{state, site}
	}
	if kind == api.HindranceDisconnected {
		return sharedCause{api.ReplicaDisconnected, site}
	}
	row, known := hindranceRowOf(kind)
	if !known { // a kind that this release does not know counts as an error
		kind = api.HindranceError
		row, _ = hindranceRowOf(kind)
	}
	if slices.Contains(row.explains, state) {
		state = api.ReplicaState(kind)
	}
	return sharedCause{state, site}
}

// HindranceRemark briefly says why one of a primary's replicas does not follow or keep up, as "is paused", or returns "".
func (m Mirror) HindranceRemark(r api.Replica) string {
	row, _ := m.causeAt(r.Site, r.State).hindrance()
	return row.remark
}

// missingCauses returns why a primary has no replica. Sites whose replicas could not register yet may have reported
// hindrances, and each of these is a cause, unless that site has a namesake. Without such a hindrance, the only cause
// is that the pool lacks a replica.
func (m Mirror) missingCauses() (all []sharedCause) {
	for _, h := range m.Hindrances {
		c := m.causeAt(h.Site, missing)
		if c.state != missing && !slices.Contains(m.Namesakes, h.Site) {
			all = append(all, c)
		}
	}
	if len(all) == 0 {
		return []sharedCause{{missing, m.Pool()}}
	}
	return all
}

// hindranceWarning returns the one warning that a primary's site shows for all directories whose replicas at another
// site have the same kind of hindrance. c names that site and the kind, and rows are the directories.
func (m Map) hindranceWarning(c sharedCause, rows []Row) Warning {
	shown, _ := c.hindrance()
	h := api.Hindrance{Kind: api.HindranceKind(c.state), Source: m.Site.Name}
	var age, oldest float64
	for _, row := range rows {
		known := row.hindranceAt(c.of)
		age = max(age, known.Age)
		h.Bandwidth = max(h.Bandwidth, known.Bandwidth)
	}
	disconnected := false
	for _, r := range replicasAt(c.of, rows) {
		disconnected = disconnected || r.State == api.ReplicaDisconnected
		if r.CanTakeOver() {
			oldest = max(oldest, r.Seconds, r.SilentFor)
		}
	}

	message := fmt.Sprintf(shown.message, directoryNames(rows), quantity.Size(h.Bandwidth))
	// A disconnection is the worse problem, so it sets the condition. The message still names the hindrance, because no
	// resync runs until that has ended.
	if disconnected && shown.condition != condition.CopySyncing {
		shown.condition = condition.ReplicaDisconnected
		message += ", and it will need a resync"
	}
	if oldest > 0 {
		message += "; a fail-over would get data that is up to " + quantity.Seconds(math.Round(oldest)) + " old"
	}
	message += " (reported " + quantity.Seconds(math.Round(age)) + " ago)"
	w := Warn(shown.condition, Subject{OfSite, c.of}, message, m.hindranceAdvice(h, c.of, rows)).because(h.Kind)
	w.directories = lists.Map(rows, func(row Row) string { return row.Directory })
	return w
}

// hindranceAdvice returns the remedies for the hindrance h, which the replicas of the directories in rows have at a
// site. The commands address that site. An empty site means this site.
func (m Map) hindranceAdvice(h api.Hindrance, site string, rows []Row) hints.Advice {
	at := m.placeOf(site, rows[0].Pool())
	pool := rows[0].Pool()
	each := func(purpose string, spares func(api.Directory) bool, words ...string) hints.Advice {
		return hints.Advice{inTurn(purpose, m.commandsSparing(site, rows, spares, words...))}
	}
	// A bandwidth cap or limit was set for a reason, so the advice doubles it and does not remove it.
	doubled := quantity.Size(2 * h.Bandwidth)
	switch h.Kind {
	case api.HindrancePaused:
		// One command for a whole tree does no harm to the other directories that are primary here. Their replicas are not
		// paused, or they would be among the rows, so resuming them changes nothing.
		return each("resume it", func(d api.Directory) bool { return d.Role == events.Master }, "mirror", "resume")
	case api.HindranceMirroringOff:
		return hints.Do("turn it on", at.Step("mirror", "enable", cmp.Or(at.Pool, pool)))
	case api.HindranceDiskFull:
		return hints.Do(freeSpaceReplicaHint+"; see what takes the space", at.Step("df"))
	case api.HindranceRetentionFull:
		return each("add space there, or retain less; see what the past takes", sparesNone, "mirror", "retained")
	case api.HindranceQueued, api.HindranceResync:
		return each("nothing: it goes on by itself; see how far it has come", func(api.Directory) bool { return true }, "mirror", "status")
	case api.HindranceCapped:
		raise := at.Step("mirror", "peer", "set", cmp.Or(at.Pool, pool), h.Source, "--bandwidth", doubled)
		return hints.Do("raise the cap, if the link has room", raise)
	case api.HindranceLimited:
		return each("raise the limit, if the link has room", sparesNone, "mirror", "set", "--bandwidth", doubled)
	case api.HindranceDelayed:
		look := each("raise --journal-lag-bytes at the primary, or shorten the delay; see how much it holds back", sparesNone, "mirror", "status")
		shorten := each("shorten it", sparesNone, "mirror", "set", "--delay", "AGE")
		return slices.Concat(look, shorten)
	case api.HindranceUnexplained:
		return hints.Do("see the state of its replicas at that site", at.Step("mirror", "status", cmp.Or(at.Pool, pool)))
	default:
		return hints.Do("see the cause and its remedy at that site", at.Step("status"))
	}
}

// lagWarnings reports a replica at this site that lags by more than is allowed, and names its hindrance if that is a
// pause or a bandwidth limit. It returns nil if another warning already explains the lag: there is no contact with the
// primary, the replica is queued for a sync, or its disk is full.
func (row Row) lagWarnings() []Warning {
	noContact := row.Lag.SilentFor > 0 || row.Outage != nil
	queued := row.Place > 0
	diskFull := row.FullDisk != "" && !row.isPaused()
	explained := noContact || queued || diskFull
	if row.Lag.Seconds <= row.LagAllowed() || explained {
		return nil
	}

	var h api.Hindrance
	if row.Hindrance != nil {
		h = *row.Hindrance
	}
	var why string
	switch h.Kind {
	case api.HindrancePaused:
		why = "it is paused"
	case api.HindranceCapped:
		why = "this site caps what it receives from " + h.Source + " at " + quantity.Size(h.Bandwidth) + "/s"
	case api.HindranceLimited:
		why = "it is limited to " + quantity.Size(h.Bandwidth) + "/s"
	default:
		do := hints.Do("check the link, and the disk here; see whether it catches up", hints.Here("mirror", "status", row.Directory))
		return []Warning{row.warning(condition.ReplicaLagging, do,
			"lagging: %s behind its primary (%s)", quantity.Seconds(row.Lag.Seconds), LagText(row.Lag))}
	}
	do := Map{}.hindranceAdvice(h, "", []Row{row})
	w := row.warning(condition.ReplicaLagging, do, "lagging: %s behind its primary, because %s", quantity.Seconds(math.Round(row.Lag.Seconds)), why)
	return []Warning{w.because(h.Kind)}
}
