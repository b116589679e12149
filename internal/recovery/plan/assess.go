package plan

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/quantity"
	"tidemark/internal/guest"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/recovery/failover"
	"tidemark/internal/status/overview"
)

// dataAgeDefault is the age at which a replica is stale if the plan has no target.
const dataAgeDefault = 15 * time.Minute

// reachRemedy says how a move finds a site's hypervisors.
const reachRemedy = "in the plan, name each site's hypervisors by URIs that work from this machine, " +
	"or name none and store the remote site with `tidemark context add NAME --ssh root@HOST`"

// assessment is what follows from a survey.
type assessment struct {
	Readiness
	survey *survey
	// placed lacks a guest only if no hypervisor of this site answers.
	placed map[*member]*host
	// unsafe are the problems with which a guest could run twice, or could never start. A planned move never ignores them.
	unsafe failover.Remarks
	twice  []*member // the guests that a planned move has seen running on two hypervisors
}

// assess chooses a hypervisor for each guest, and lists what would fail. It uses only what the survey has already seen,
// and has no effects. final is false before this site has caught up with the primary. The definitions that the catch-up
// may still change are then not checked.
func (s *survey) assess(final bool) *assessment {
	a := &assessment{survey: s, placed: map[*member]*host{}}
	a.Readiness = Readiness{Plan: s.Plan.Name, Guests: []Prospect{}, Problems: failover.Remarks{}, Warnings: failover.Remarks{}}
	a.checkSites()
	a.checkNames()
	a.place()

	for _, g := range s.members {
		a.checkMember(g, final)
	}
	a.offerPowerOffs()
	a.Problems = append(a.Problems, a.unsafe...)

	for _, group := range s.Plan.Order(s.names((*member).isGuest)) {
		for _, name := range group.Guests {
			a.Guests = append(a.Guests, a.prospect(s.member(name), group.Name))
		}
	}
	return a
}

// checkMember adds the problems and warnings of one directory and its guest to the assessment. final is false before
// this site has caught up with the primary. A definition that the catch-up may still change is then not checked.
func (a *assessment) checkMember(g *member, final bool) {
	s := a.survey
	name := g.name.String()

	// atPrimary means that the guest's record was read at the primary, and arrived that the directory is primary here.
	onlyReplicaSeen := !g.atPrimary && !g.arrived
	mayChangeInCatchUp := onlyReplicaSeen && (g.err != nil || s.Action == Failback)
	inOtherPool := g.source.name != g.name // the dry run of its start then has to use this site's copy
	if final || (!mayChangeInCatchUp && !inOtherPool) {
		a.checkGuest(g)
	} else if g.isGuest() {
		a.Warnings.Add(name, "its definition is checked only when this site has caught up, before any guest is stopped")
	}

	plannedMove := s.moves() && !s.Force
	if g.isGuest() && plannedMove {
		if s.Live == nil || !g.isMigrating() {
			a.checkStoppable(g)
		}
		if s.Live == nil {
			a.checkActive(g)
		} else {
			a.checkLive(g)
		}
	}
	domain, active := g.activeHere()
	pausedHere := active && domain.Paused
	if pausedHere && g.arrived && s.moves() {
		a.Warnings.Add(name, "it is paused here, and will not come up if an error of a disk has paused it: see `status`")
	}
	// No hypervisor was seen to run the guest, but its disks are open and some host has the permit to run it.
	mayRunUnseen := len(g.users) > 0 && g.record.Permit.Token != ""
	if s.Force && g.arrived && mayRunUnseen {
		a.problem(g, "it will not be started, because %s has its disks open: if you know that it is off, use `guest start --force`",
			strings.Join(g.users, ", "))
	}

	// The point in time that --at names was not found in this directory's history.
	if g.momentErr != nil && (final || s.Action != Failback) {
		a.unsafe.Add(name, prose.Sprintf("it cannot go back to that moment: %s", g.momentErr))
	}
	if note := g.moment.ClockNote; note != "" {
		a.Warnings.Add(name, note)
	}
}

func (a *assessment) problem(g *member, format string, args ...any) {
	a.Problems.Add(g.name.String(), prose.Sprintf(format, args...))
}

// checkSites looks for site names that match no site, and for hypervisors that do not answer or belong to two sites.
func (a *assessment) checkSites() {
	s := a.survey
	known := append(lists.Map(s.peers, func(p api.Peer) string { return p.Site }), s.site)
	_, describesThisSite := s.Plan.Sites[s.site]
	for _, site := range slices.Sorted(maps.Keys(s.Plan.Sites)) {
		text := fmt.Sprintf("the plan names the site %q, which is neither this one (%s) nor its peer", site, s.site)
		switch {
		case slices.Contains(known, site):
		case describesThisSite:
			a.Warnings.Add("", text)
		default: // the plan has no entry for this site, so the unknown name may be a misspelling of it
			a.Problems.Add("", text)
		}
	}

	for _, h := range s.hosts {
		if other, found := lists.Find(h.aliases, func(o *host) bool { return o.here != h.here }); found {
			a.Problems.Add("", fmt.Sprintf("the hypervisors of site %s (%s) and site %s (%s) are one host, so the guests would not change hosts: %s",
				h.site, h.uri, other.site, other.uri, reachRemedy))
		}
		switch {
		case h.err == nil:
		case h.here:
			a.Problems.Add("", prose.Of(h.err))
		default:
			a.Warnings.Add("", prose.Of(h.err))
		}
	}
}

// checkNames adds a problem for each guest that the plan names and this site lacks. Unless the action is a fail-over or
// a fail-back, it is also a problem if the site has no guest at all in the scope.
func (a *assessment) checkNames() {
	s := a.survey
	missing := s.Plan.Missing(s.names(func(*member) bool { return true }))
	for _, name := range slices.Sorted(maps.Keys(missing)) {
		if s.concerns(name) {
			a.Problems.Add(name, prose.Of(missing[name]))
		}
	}
	if !s.moves() && len(s.names((*member).isGuest)) == 0 {
		a.Problems.Add("", fmt.Sprintf("site %s has no guest in %s", s.site, s.Scope))
	}
}

// checkGuest adds the problems that would keep a guest from starting here: in its replica, in its stored definition,
// and in the dry runs of its start.
func (a *assessment) checkGuest(g *member) {
	s := a.survey
	name := g.name.String()
	if !s.moves() { // a real move catches up with the primary, or reports what is lost
		a.checkReplica(g)
	}
	if g.err != nil {
		a.checkWithoutDefinition(g)
		return
	}

	if left := overview.LeftProtection(g.copy.status.Guest.GuestHolder); left != "" {
		a.problem(g, "%s: run `guest start` or `guest retire` there", left)
	}
	stored := strings.Join(g.record.Unprotected(), ", ")
	reported := g.copy.status.Guest.Unprotected // its host may not have been able to store what it reports
	switch {
	case stored != "", reported != "" && !s.moves():
		a.problem(g, "%s", LacksDisks(cmp.Or(stored, reported)))
	case reported != "":
		// The host's report may be outdated. A planned move stores the definition and checks again, so this only warns.
		a.Warnings.Add(name, "its host last reported that "+LacksDisks(reported))
	}
	if s.Plan.CheckOf(name, Failover).Agent && !g.needs.Agent && !s.Plan.KeepsOff(name) {
		a.problem(g, "its check asks the guest agent, but %v", ErrNoAgent)
	}
	a.checkTrials(g)
}

// checkWithoutDefinition decides whether it is a problem that a directory's stored definition is missing or unreadable.
func (a *assessment) checkWithoutDefinition(g *member) {
	s := a.survey
	name := g.name.String()
	planStartsIt := slices.Contains(s.Plan.Named(), name) && !s.Plan.KeepsOff(name)
	contents := g.copy.status.Contents
	isEmpty := contents != nil && contents.Images == 0

	switch {
	case g.isGuest() || planStartsIt:
		a.problem(g, "%v", g.err)
	case s.Plan.IsVolume(g.name), isEmpty: // it need not have a guest
	case !s.moves() && errors.Is(g.err, ErrNoDefinition):
		// A missing definition fails a drill. In a real move it is only a warning, so that the other guests still start.
		a.problem(g, "%v", g.err)
	default:
		a.Warnings.Add(name, prose.Sprintf("only the disks move: %s", g.err))
		a.OnlyDisks = append(a.OnlyDisks, name)
	}
}

// LacksDisks returns the text of the problem that a guest has disks outside its directory. targets lists these disks.
func LacksDisks(targets string) string {
	return "these disks are not protected, and stay at its host: " + targets + "; repeat `guest protect` there"
}

// LacksHook returns the text of the problem that the hypervisor at uri lacks libvirt's hook, [guest.HookFile].
func LacksHook(uri string) string {
	return uri + " lacks the hook that keeps a guest from running twice: install " + guest.HookFile + ", and restart libvirt's daemon"
}

// checkTrials reports what the dry runs of a guest's start (its trials) have found at this site's hypervisors. It also
// reports if another guest would have the same domain name at the chosen hypervisor.
func (a *assessment) checkTrials(g *member) {
	s := a.survey
	name := g.name.String()
	at := a.placed[g]
	chosen := g.trials[at]
	hasSameDomainName := func(other *member) bool {
		if other == g || a.placed[other] != at {
			return false
		}
		return other.trials[at].err == nil && other.trials[at].Name == chosen.Name
	}
	if chosen.Name != "" && chosen.err == nil && slices.ContainsFunc(s.members, hasSameDomainName) {
		a.problem(g, "%s can have only one domain named %s: rename the others where they run", at.uri, chosen.Name)
	}

	// A failure at another hypervisor is only a warning if the guest would start at the chosen one.
	for _, h := range s.hosts {
		err := g.trials[h].err
		if err != nil && chosen.err != nil {
			a.problem(g, "%v", err)
		} else if err != nil {
			a.Warnings.Add(name, prose.Of(err))
		}
	}
	for _, warning := range warningsOf(chosen.Started) {
		if warning.String() == chosen.HookWarning {
			a.problem(g, "%s", LacksHook(at.uri))
		} else {
			a.Warnings.Add(name, warning)
		}
	}
}

func (a *assessment) checkReplica(g *member) {
	a.Problems.Add(g.name.String(), g.copy.flaw(a.survey.Plan.Targets), hints.Here("mirror", "status", g.name.Pool))
}

// flaw says why the copy is not fit for a recovery, or returns "".
func (c localCopy) flaw(t Targets) (why string) {
	ageLimit := cmp.Or(t.DataAge, dataAgeDefault+time.Duration(c.Delay)*time.Second)
	switch {
	case c.primary():
	case c.status.Role == "":
		why = "its copy here does not answer"
	case c.status.Replaced != nil || c.status.Split != nil:
		why = "its copy here has another history than the primary"
	case c.status.Unpromotable || c.status.Broken:
		why = "its replica is not complete"
	case c.Paused:
		why = "its replica is paused"
	case c.age > ageLimit:
		why = "its replica is stale: the data is older than " + quantity.Seconds(ageLimit.Seconds())
	}
	return why
}

// checkStoppable makes sure that a planned move knows where a guest runs, so that it can stop the guest. If the guest
// runs twice, or may run where the move cannot stop it, it adds a problem to a.unsafe, which the operator cannot
// ignore.
func (a *assessment) checkStoppable(g *member) {
	const remedy = "name its hypervisor in the plan, by a URI that works from this machine, or store its site with `tidemark context add NAME --ssh root@HOST`"
	why := prose.Text("")
	twice, choices := overview.RunsTwice(g.copy.status.Guest)
	active := g.active()
	// The record from this site's replica gives some host the permit, and no hypervisor of another site shows the
	// guest.
	mayHoldPermitAway := !g.atPrimary && g.record.Permit.Token != "" && !g.seenAway()

	switch {
	case len(active) > 1:
		why = prose.Sprintf("it runs both on %s and on %s: compare the two sides, and power off the one whose writes you give up",
			active[0].host.uri, active[1].host.uri)
		a.unsafe.Add(g.name.String(), why, hints.Here("mirror", "status", g.name.Pool))
		a.twice = append(a.twice, g)
		return
	case twice != "" && len(g.instances) < 2: // the hypervisors have reported it, and the move has not seen both domains itself
		why = prose.Sprintf("%s; %s", twice, choices.Text())
	case len(active) == 1 || g.arrived: // the move knows where it runs, or need not stop it
	case len(g.users) > 0:
		why = prose.Sprintf("it seems to run where the plan cannot stop it, because %s has its disks open: shut it down, or %s",
			strings.Join(g.users, ", "), remedy)
	case mayHoldPermitAway:
		why = "it may be running at the other site: store a context of that site, or " + remedy
	}
	a.unsafe.Add(g.name.String(), why)
}

// offerPowerOffs adds the operator's choices for the guests that run on two hypervisors at once. For each hypervisor,
// it offers one command line that powers off these guests there.
func (a *assessment) offerPowerOffs() {
	for _, h := range a.survey.hosts {
		choice := failover.Remark{Text: prose.Sprintf("to give up what runs on %s of site %s, cut its power", h.uri, h.site)}
		var steps hints.Line
		for _, g := range a.twice {
			if i, runs := lists.Find(g.active(), func(i instance) bool { return i.host == h }); runs {
				choice.Names = append(choice.Names, g.name.String())
				steps = append(steps, hints.Step{Program: "virsh", Words: []string{"-c", h.uri, "destroy", i.Domain}})
			}
		}
		if steps != nil {
			a.unsafe = append(a.unsafe, choice.With(steps))
		}
	}
}

// checkActive checks a running guest that a planned move is going to shut down. A paused guest cannot shut down, which
// is a problem unless the plan allows cutting its power. In a fail-back, a guest that runs here is a problem if it may
// also run at the other site.
func (a *assessment) checkActive(g *member) {
	s := a.survey
	paused := &a.Problems
	if s.Plan.PowerOff {
		paused = &a.Warnings
	}
	answers := func(h *host) bool { return !h.here && h.err == nil }
	silent := func(h *host) bool { return !h.here && h.err != nil }
	allAwayAnswer := slices.ContainsFunc(s.hosts, answers) && !slices.ContainsFunc(s.hosts, silent)
	lookedAway := g.seenAway() || allAwayAnswer

	for _, i := range g.active() {
		if i.host.here && g.arrived {
			continue
		}
		if i.Paused {
			paused.Add(g.name.String(), "it is paused on "+i.host.uri+", and cannot shut down: resume it if you have paused it, "+
				"and otherwise see `status` at its site, or power it off")
		}
		waitsForGateway := g.unserved && !i.Paused && !i.host.here
		if waitsForGateway && !s.Plan.PowerOff {
			a.Warnings.Add(g.name.String(), "it runs on "+i.host.uri+", but no connected gateway has its disks open: "+
				"start the gateway there, or else the guest cannot shut down, and will not come up here")
		}
		// A survivor runs on the very host that the other site's record permits, so it cannot also run there.
		mayRunAway := !lookedAway && !g.survivor
		if i.host.here && s.Action == Failback && mayRunAway {
			a.problem(g, "it runs on %s, and may also run at the other site, whose hypervisors were not seen: %s", i.host.uri, reachRemedy)
		}
	}
}

// seenAway reports whether a hypervisor of another site has the guest's domain, running or not.
func (g *member) seenAway() bool {
	return slices.ContainsFunc(g.instances, func(i instance) bool { return !i.host.here })
}

// place chooses a hypervisor of this site for each guest. It prefers a hypervisor that has had the guest before,
// because that hypervisor has kept the parts of the domain that a stored definition cannot bring. The preference is
// dropped if the guests fit into memory only without it.
func (a *assessment) place() {
	s := a.survey
	hosts := slices.DeleteFunc(slices.Clone(s.hosts), func(h *host) bool { return !h.here || h.err != nil })
	var anywhere, atHome []Demand
	for _, g := range s.members {
		if i, runs := g.activeHere(); runs {
			a.placed[g] = i.host
		} else if g.isGuest() {
			wide, narrow := g.demands(hosts)
			if s.Plan.KeepsOff(g.name.String()) || (s.Live != nil && len(g.active()) == 0) {
				wide.Memory = 0
				narrow.Memory = 0
			}
			anywhere = append(anywhere, wide)
			atHome = append(atHome, narrow)
		}
	}

	free := lists.Map(hosts, func(h *host) uint64 { return h.has.free })
	placed := Place(atHome, free)
	if shortage(placed) > 0 && shortage(Place(anywhere, free)) == 0 {
		placed = Place(anywhere, free)
	}
	for _, name := range slices.Sorted(maps.Keys(placed)) {
		a.placed[s.member(name)] = hosts[placed[name].Host]
		if placed[name].Short > 0 {
			a.problem(s.member(name), "too little memory: the hypervisors lack %s", quantity.Size(shortage(placed)))
		}
	}
}

func shortage(placed map[string]Placement) (bytes uint64) {
	for _, p := range placed {
		bytes += p.Short
	}
	return bytes
}

// demands returns a guest's needs for its placement, in two variants. In anywhere, the candidates are the hosts at
// which a dry run of its start has passed. In atHome, they are further limited to the hosts that already have its
// domain. A limit that would leave no host is not applied, because a hook of the plan may yet create what a host lacks.
func (g *member) demands(hosts []*host) (anywhere, atHome Demand) {
	narrow := func(d Demand, keep func(*host) bool) Demand {
		kept := slices.DeleteFunc(slices.Clone(d.Hosts), func(i int) bool { return !keep(hosts[i]) })
		if len(kept) > 0 {
			d.Hosts = kept
		}
		return d
	}

	anywhere.Guest = g.name.String()
	if g.needs != nil {
		anywhere.Memory = g.needs.Memory
	}
	for i := range hosts {
		anywhere.Hosts = append(anywhere.Hosts, i)
	}
	anywhere = narrow(anywhere, func(h *host) bool { return g.trials[h].err == nil })
	atHome = narrow(anywhere, g.hasDomainAt)
	return anywhere, atHome
}

// hasDomainAt reports whether a hypervisor has the guest's domain, running or not.
func (g *member) hasDomainAt(h *host) bool {
	return slices.ContainsFunc(g.instances, func(i instance) bool { return i.host == h })
}

// prospect describes how a guest of the given group would start: at which hypervisor, with how much memory, and with
// which check.
func (a *assessment) prospect(g *member, group string) Prospect {
	name := g.name.String()
	p := Prospect{Guest: name, Group: group, DataAgeSeconds: g.copy.age.Seconds(), Off: a.survey.Plan.KeepsOff(name)}
	if g.needs != nil && !p.Off {
		p.MemoryBytes = g.needs.Memory
		if c := a.survey.Plan.CheckOf(p.Guest, Failover).orAgent(g.needs.Agent); !c.Empty() {
			p.Check = c.String()
		}
	}
	if h := a.placed[g]; h != nil {
		p.Hypervisor = h.uri
		p.Omitted = g.trials[h].Omitted
		p.Retained = g.hasDomainAt(h)
	}
	if active := g.active(); len(active) > 0 {
		p.RunsOn = active[0].host.uri
	}
	return p
}
