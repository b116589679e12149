package overview

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/condition"
)

// namesShown bounds the names and the commands in one line.
const namesShown = 3

// The problems of a pool, in addition to the states of a replica.
const (
	missing  api.ReplicaState = "missing"  // a primary has no replica
	orphaned api.ReplicaState = "orphaned" // a replica has no primary
	outdated api.ReplicaState = "outdated" // another site has removed a primary's directory, and created it again
)

// sharedCause is a problem that many directories have in common. A silent primary counts as a silent replica, so that a
// site that is primary of some directories and replica of others is one cause.
type sharedCause struct {
	state api.ReplicaState // or the [api.HindranceKind] that explains it
	of    string           // a site, or a pool
}

// condition returns the condition under which a problem with a site or a pool is reported.
func (c sharedCause) condition() condition.Name {
	if row, isHindrance := c.hindrance(); isHindrance {
		return row.condition
	}
	switch c.state {
	case api.ReplicaSilent:
		return condition.ReplicaUnheard
	case api.ReplicaDisconnected:
		return condition.ReplicaDisconnected
	case api.ReplicaSyncing, api.ReplicaAwaited:
		return condition.CopySyncing
	case api.ReplicaLagging:
		return condition.ReplicaLagging
	case orphaned:
		return condition.PrimaryMissing
	default:
		return condition.ReplicaMissing
	}
}

// sharedCauses returns the problems of a directory that other directories may have too, because the fault is at another
// site or concerns the pool. Examples are a silent site, a lagging replica, and the lack of any replica or primary.
func (m Mirror) sharedCauses() (all []sharedCause) {
	// A split brain or a replaced primary already explains why the other site does not follow.
	if m.State == SplitBrain || m.Replaced != nil {
		return nil
	}
	if m.Outage != nil {
		all = append(all, sharedCause{api.ReplicaSilent, m.Outage.Site})
	}
	if m.Demoted && m.State == Replaying {
		all = append(all, sharedCause{orphaned, m.Pool()})
	}
	switch {
	case m.lostSite != "": // a forced fail-over has replaced that site, and it is still away
		all = append(all, sharedCause{api.ReplicaSilent, m.lostSite})
	case m.RecreatedAt() != "": // another site has a newer namesake, which matters even if a third site has a replica
		all = append(all, sharedCause{outdated, m.Pool()})
	case m.Missing() && m.Replaces == nil:
		all = append(all, m.missingCauses()...)
	}
	for _, r := range m.Replicas {
		if r.State != api.ReplicaFollowing && !m.hasReplaced(r.Site) {
			all = append(all, m.causeAt(r.Site, r.State))
		}
	}
	return all
}

// SharedWarnings reports each site and pool with a problem once, with the directories that depend on it. rows may omit
// the healthy directories.
func SharedWarnings(rows []Row, m Map, contacts api.Contacts, now time.Time) []Warning {
	affected := map[sharedCause][]Row{}
	var causes []sharedCause // in the order of their first rows
	for _, row := range rows {
		for _, cause := range row.sharedProblems() {
			if affected[cause] == nil {
				causes = append(causes, cause)
			}
			affected[cause] = append(affected[cause], row)
		}
	}

	var found []Warning
	for _, cause := range causes {
		found = append(found, cause.warning(affected[cause], rows, m, contacts, now))
	}

	// A site that is reported as silent gets no second warning, unless it has an error in reaching this one.
	contacts.Peers = slices.DeleteFunc(slices.Clone(contacts.Peers), func(p api.Contact) bool {
		return affected[sharedCause{api.ReplicaSilent, p.Site}] != nil && p.BackError == ""
	})
	return append(found, PeerWarnings(contacts, now)...)
}

// warning returns the one warning for a problem with a site or a pool. rows are the directories that have the problem.
// all are the known directories of this site, which decide whether a command may name a whole tree.
func (c sharedCause) warning(rows, all []Row, m Map, contacts api.Contacts, now time.Time) Warning {
	if _, isHindrance := c.hindrance(); isHindrance {
		return m.hindranceWarning(c, rows)
	}

	// c.of names either a site or a pool, depending on c.state.
	site := Subject{OfSite, c.of}
	pool := Subject{OfPool, c.of}
	first := rows[0]
	switch c.state {
	case api.ReplicaSilent:
		return silenceWarning(c.of, rows, m, contacts, now)
	case api.ReplicaDisconnected:
		resync := inTurn("resync it", m.commandsAt(c.of, rows, "mirror", "resync", "--keep-refused"))
		do := hints.Advice{resync}.Or("give the site up", hints.Here("mirror", "peer", "remove", first.Pool(), c.of))
		return Warn(c.condition(), site, "disconnected from "+directoryNames(rows)+": the journal no longer keeps what its replica needs", do)
	case api.ReplicaSyncing:
		message := "still copying " + directoryNames(rows) + ": it cannot be promoted yet"
		return Warn(c.condition(), site, message, hints.Do("nothing: it goes on by itself"))
	case api.ReplicaAwaited:
		return Warn(c.condition(), site, "has not connected yet for "+directoryNames(rows), hints.Do("wait a few seconds"))
	case orphaned:
		promoteHere := inTurn("take them here", m.commandsAt("", rows, "mirror", "promote"))
		do := append(hints.Do("promote it at the site that is to take writes"), promoteHere)
		return Warn(c.condition(), pool, "no site is primary of "+directoryNames(rows), do)
	case outdated:
		at := first.RecreatedAt()
		there := slices.DeleteFunc(slices.Clone(rows), func(r Row) bool { return r.RecreatedAt() != at })
		return Warn(c.condition(), pool, "another site has a newer directory in place of "+directoryNames(rows), m.namesakeHint(at, there, all))
	case api.ReplicaLagging:
		worst := WorstLag(api.Lag{}, replicasAt(c.of, rows))
		message := fmt.Sprintf("lagging too far on %s: up to %s (%s)", directoryNames(rows), quantity.Seconds(worst.Seconds), LagText(worst))
		return Warn(c.condition(), site, message, hints.Do("check the link to "+site.String()+", and its disk"))
	default:
		message := "mirrored, but no replica follows " + directoryNames(rows) + someNamesakes(rows)
		return Warn(c.condition(), pool, message, m.replicaHint(c.of, rows, all))
	}
}

// silenceWarning describes a silent site: since when, which directories depend on it, and how to take them over.
func silenceWarning(site string, rows []Row, m Map, contacts api.Contacts, now time.Time) Warning {
	// The stalled directories are replicas here of that site. The unreplicated ones are primaries here that it does not follow.
	var stalled, unreplicated []Row
	var outage api.Outage
	for _, row := range rows {
		if row.Outage == nil {
			unreplicated = append(unreplicated, row)
			continue
		}
		stalled = append(stalled, row)
		outage.Since = max(outage.Since, row.Outage.Since)
		outage.Cause = cmp.Or(outage.Cause, row.Outage.Cause)
		outage.Relay = cmp.Or(outage.Relay, row.Outage.Relay)
	}
	if len(stalled) == 0 && slices.ContainsFunc(rows, func(r Row) bool { return r.lostSite != "" && r.lostSite == site }) {
		return lostSiteWarning(site, rows, m)
	}

	since, exact := lastContact(outage.Since, replicasAt(site, rows), now)
	outage.Since = since
	c := condition.ReplicaUnheard
	if len(stalled) > 0 {
		c = condition.ReplicaStalled
	}
	w := Warn(c, Subject{OfSite, site}, silenceText(outage, now), hints.Do("check the site and the link to it"))
	seeWhy := hints.Do("see why at that site", m.placeOf(site, rows[0].Pool()).Step("status"))
	if len(stalled) == 0 && hasAnswered(contacts, site, since, now) {
		w.Message = prose.Sprintf("answers, but its replica does not follow %s", directoryNames(unreplicated))
		return w.advising(seeWhy).because(api.HindranceUnexplained)
	}

	if !exact {
		w.Message += " or longer"
	}
	if outage.Relay != "" {
		w = w.advising(hints.Do("look at site "+outage.Relay, m.placeOf(outage.Relay, stalled[0].Pool()).Step("status")))
	}
	if len(unreplicated) > 0 {
		w.Message += prose.Sprintf("; its replica does not follow %s", directoryNames(unreplicated))
	}
	if len(stalled) == 0 { // the site may run, and only its replicas be silent
		return w.advising(append(seeWhy, w.Remedies...))
	}

	w.Message += prose.Sprintf("; stalled here: %s", directoryNames(stalled))
	if commands := takeOverCommands(site, rows, m.Pools); len(commands) > 0 {
		w = w.advising(append(w.Remedies, inTurn("fail over if it is gone for good", commands)))
	}
	return w
}

const (
	// reachAgeMax bounds for how long a lost site counts as reachable: it gets a hello about once a minute.
	reachAgeMax = 2 * time.Minute
	// helloIntervalMax exceeds the time between two hellos of a site that runs.
	helloIntervalMax = 90 * time.Second
)

// hasAnswered reports whether a site is known to run, although its replicas are silent. since is when their silence
// began. The evidence is the hello, a request that sites send each other about once a minute. The site must have
// answered this site's last hello, or have sent a hello recently. A site that only receives gets no hellos, so only the
// hellos that it sends can count.
func hasAnswered(contacts api.Contacts, site string, since events.Instant, now time.Time) bool {
	if now.Sub(since.Time()) <= reachAgeMax { // the last hello may be from before the silence
		return false
	}
	return slices.ContainsFunc(contacts.Peers, func(p api.Contact) bool {
		answers := p.State == api.Reachable && p.Error == ""
		sendsHellos := p.LastHello != 0 && now.Sub(p.LastHello.Time()) < helloIntervalMax
		return p.Site == site && (answers || sendsHellos)
	})
}

// lastContact returns the time of the latest contact with a site. It derives one time from each replica's silence, and
// also considers the parameter seen, a contact that the caller knows of, or zero. If there has been no contact, it
// returns the time at which this site began to wait, and exact is false.
func lastContact(seen events.Instant, replicas []api.Replica, now time.Time) (_ events.Instant, exact bool) {
	awaited := events.InstantOf(now)
	for _, r := range replicas {
		silence := time.Duration(cmp.Or(r.ToldAgo, r.SilentFor) * float64(time.Second))
		at := events.InstantOf(now.Add(-silence))
		if r.NeverSeen && r.ToldAgo == 0 {
			awaited = min(awaited, at)
		} else {
			seen = max(seen, at)
		}
	}
	return cmp.Or(seen, awaited), seen != 0
}

// takeOverCommands returns the forced fail-overs that promote this site's replicas of a silent site. rows are the
// directories that the silence affects. A command names a whole pool only if rows account for all directories of the
// pool. Otherwise that command would also promote replicas whose primary is at a site that still runs.
func takeOverCommands(site string, rows []Row, pools []api.Pool) (commands hints.Line) {
	replicas := map[string][]string{} // by pool: the directories to promote
	covered := map[string]int{}       // by pool: those, and the primaries here, which a fail-over leaves as they are
	for _, row := range rows {
		if row.Outage == nil { // a primary here, because only a replica has an outage
			covered[row.Pool()]++
			continue
		}
		// A replica is left out if it sees the site only through a relay, because the fault may then be the relay's.
		ofThatSite := site != "" && (row.Primary == site || row.Demoted)
		if ofThatSite && row.Outage.Relay == "" && !row.Unpromotable {
			covered[row.Pool()]++
			replicas[row.Pool()] = append(replicas[row.Pool()], row.Directory)
		}
	}

	for _, p := range pools {
		targets := replicas[p.Pool]
		switch {
		case len(targets) > 1 && covered[p.Pool] == p.Directories:
			targets = []string{p.Pool}
		case len(targets) > namesShown && len(targets) <= listedMax:
			words := append([]string{"failover", "--force", p.Pool}, hints.Only(targets)...)
			commands = append(commands, hints.Here(words...))
			continue
		default:
			if root := slices.Index(targets, p.Pool); root >= 0 {
				targets[root] += "/" // names only the pool's root directory; without the slash it would be the whole pool
			}
		}
		for _, target := range targets {
			commands = append(commands, hints.Here("failover", "--force", target))
		}
	}
	return commands
}

// inTurn returns a remedy that runs the steps one after another. If the steps are too many for one line, it keeps the
// first few, and the remedy's Effect says how many it has left out.
func inTurn[T prose.String](purpose T, steps hints.Line) hints.Remedy {
	if more := len(steps) - namesShown; more > 0 {
		return hints.Remedy{Purpose: prose.Of(purpose), Steps: steps[:namesShown], Effect: prose.Sprintf("and %d more", more)}
	}
	return hints.Remedy{Purpose: prose.Of(purpose), Steps: steps}
}

// placeOf returns how commands address a site that shares a pool: its name, its URL, and the pool's name there. An
// empty site means this site. If the site is not a peer of the pool, the result has only the name.
func (m Map) placeOf(site, pool string) hints.Place {
	for _, p := range m.Peers {
		if p.Site == site && p.Pool == pool {
			return hints.Place{Site: site, URL: p.URL, Pool: p.RemotePool}
		}
	}
	return hints.Place{Site: site}
}

// commandsAt returns the commands that run words at a site for each directory in rows. If the directories are too many
// for one line and one tree contains exactly these directories, it returns one command for that tree.
func (m Map) commandsAt(site string, rows []Row, words ...string) hints.Line {
	return m.commandsSparing(site, rows, sparesNone, words...)
}

// sharedWith returns a function that reports whether a directory needs no new copy at a site. That is so if the site
// already has a copy, or if the directory has ended. A namesake is not a copy. all has this site's directories.
func sharedWith(site string, all []Row) func(api.Directory) bool {
	shared := map[string]bool{}
	for _, row := range all {
		followsSite := row.Primary == site && row.State == Replaying
		hasCopy := followsSite || len(replicasAt(site, []Row{row})) > 0
		shared[row.Directory] = hasCopy && !slices.Contains(row.Namesakes, site)
	}
	return func(d api.Directory) bool { return shared[d.Name] || d.Ended != nil }
}

// commandsSparing returns one command for each directory in rows, to be run at a site. words is the command without its
// directory, such as "mirror", "add". If the directories are too many for one line, it returns a single command for a
// tree, provided that the command would change nothing else in the tree. spares reports whether the command leaves a
// directory unchanged.
func (m Map) commandsSparing(site string, rows []Row, spares func(api.Directory) bool, words ...string) hints.Line {
	scopes := lists.Map(rows, func(row Row) string { return row.Directory })
	if trees := m.exactly(scopes, spares); len(scopes) > namesShown && len(trees) == 1 {
		scopes = trees
	}
	commands := make(hints.Line, len(scopes))
	for i, scope := range scopes {
		pool, path, _ := strings.Cut(scope, "/") // a pool's name alone would mean the whole pool
		at := m.placeOf(site, pool)
		there := cmp.Or(at.Pool, pool) + "/" + path
		commands[i] = at.Step(append(slices.Clip(words), there)...)
	}
	return commands
}

// replicaHint returns the advice for the directories in rows, which are in one pool and have no replica. It adds
// replicas at the first peer that can take any of them. If namesakes are in the way at every peer, it offers the choice
// between the namesakes, if possible at a site that is their primary. If the pool has no peer to send to, it advises
// pairing. all has every known directory of this site.
func (m Map) replicaHint(pool string, rows, all []Row) hints.Advice {
	namesakes := "" // a site at which all the directories have namesakes
	toDecide := rows
	for _, p := range m.Peers {
		if p.Pool != pool || p.Direction == events.ReceiveOnly {
			continue
		}
		free := slices.DeleteFunc(slices.Clone(rows), func(r Row) bool { return slices.Contains(r.Namesakes, p.Site) })
		if len(free) > 0 {
			add := m.commandsSparing(p.Site, free, sharedWith(p.Site, all), "mirror", "add")
			return hints.Advice{inTurn("add a replica at site "+p.Site+", unless one is queued there", add)}
		}
		here := slices.DeleteFunc(slices.Clone(rows), func(r Row) bool { return !slices.Contains(r.namesakesToDecide(), p.Site) })
		if len(here) > 0 {
			namesakes = p.Site
			toDecide = here
		} else if namesakes == "" {
			namesakes = p.Site
		}
	}
	if namesakes != "" {
		return m.namesakeHint(namesakes, toDecide, all)
	}
	return hints.Do("pair it with a site that is to keep the replica", hints.Here("mirror", "peer", "create-token", pool))
}

func replicasAt(site string, rows []Row) (all []api.Replica) {
	for _, d := range rows {
		for _, r := range d.Replicas {
			if r.Site == site {
				all = append(all, r)
			}
		}
	}
	return all
}

// WorstLag returns the lag with the most seconds among the argument worst and the lags of the replicas.
func WorstLag(worst api.Lag, replicas []api.Replica) api.Lag {
	for _, r := range replicas {
		if r.Seconds > worst.Seconds {
			worst = r.Lag
		}
	}
	return worst
}

// ReplicaRemark briefly describes the problems of a primary's replicas, or returns "".
func (m Mirror) ReplicaRemark() string {
	var all []string
	for _, cause := range m.sharedCauses() {
		if cause.state == missing {
			return "no replica"
		}
		if cause.state == outdated {
			return "site " + m.RecreatedAt() + " has a newer directory of this name"
		}
		remark := "is " + string(cause.state) + m.silenceOf(cause)
		if row, isHindrance := cause.hindrance(); isHindrance {
			remark = row.remark
		}
		all = append(all, "replica "+cause.of+" "+remark)
	}
	return strings.Join(all, ", ")
}

// OutageText describes which site is silent, since when, and why.
func OutageText(o api.Outage, now time.Time) prose.Text {
	return prose.Sprintf("%s %s", siteName(o.Site), silenceText(o, now))
}

func silenceText(o api.Outage, now time.Time) prose.Text {
	since := o.Since.Time()
	text := prose.Sprintf("has not been heard for %s, since %s", max(0, now.Sub(since)).Round(time.Second), since.Format(time.RFC3339))
	if o.Relay != "" {
		text += prose.Sprintf(" (through site %s)", o.Relay)
	}
	if o.Cause != "" {
		text += " (" + o.Cause + ")"
	}
	return text
}

func siteName(site string) string {
	if site == "" {
		return "the primary"
	}
	return "site " + site
}

func directoryNames(rows []Row) string {
	names := lists.Map(rows, func(d Row) string { return d.Directory })
	return Some(names, namesShown)
}
