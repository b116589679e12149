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

// assess places the guests and lists what would fail. It has no effects. Unless final is set, it does not check the
// definitions that this site has yet to copy.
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

// checkMember adds the problems and warnings of one directory and its guest. final is as in [survey.assess].
func (a *assessment) checkMember(g *member, final bool) {
	s := a.survey
	name := g.name.String()

	onlyReplicaSeen := !g.atPrimary && !g.arrived
	mayChangeInCatchUp := onlyReplicaSeen && (g.err != nil || s.Action == Failback)
	inOtherPool := g.source.name != g.name // its trial uses this site's copy
	if final || (!mayChangeInCatchUp && !inOtherPool) {
		a.checkGuest(g)
	} else if g.isGuest() {
		a.Warnings.Add(name, "its definition is checked only when this site has caught up, before any guest is stopped")
	}

	plannedMove := s.moves() && !s.Force
	if g.isGuest() && plannedMove {
		a.checkStoppable(g)
		a.checkActive(g)
	}
	domain, active := g.activeHere()
	pausedHere := active && domain.Paused
	if pausedHere && g.arrived && s.moves() {
		a.Warnings.Add(name, "it is paused here, and will not come up if an error of a disk has paused it: see `status`")
	}
	mayRunUnseen := len(g.users) > 0 && g.record.Permit.Token != ""
	if s.Force && g.arrived && mayRunUnseen {
		a.problem(g, "it will not be started, because %s has its disks open: if you know that it is off, use `guest start --force`",
			strings.Join(g.users, ", "))
	}

	if g.momentErr != nil && (final || s.Action != Failback) {
		a.unsafe.Add(name, "it cannot go back to that moment: "+g.momentErr.Error())
	}
	if note := g.moment.ClockNote; note != "" {
		a.Warnings.Add(name, note)
	}
}

func (a *assessment) problem(g *member, format string, args ...any) {
	a.Problems.Add(g.name.String(), fmt.Sprintf(format, args...))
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
		default: // it may be this site, misspelt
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
			a.Problems.Add("", h.err.Error())
		default:
			a.Warnings.Add("", h.err.Error())
		}
	}
}

// checkNames looks for guests that the plan names and the site lacks.
func (a *assessment) checkNames() {
	s := a.survey
	missing := s.Plan.Missing(s.names(func(*member) bool { return true }))
	for _, name := range slices.Sorted(maps.Keys(missing)) {
		if s.concerns(name) {
			a.Problems.Add(name, missing[name].Error())
		}
	}
	if !s.moves() && len(s.names((*member).isGuest)) == 0 {
		a.Problems.Add("", fmt.Sprintf("site %s has no guest in %s", s.site, s.Scope))
	}
}

// checkGuest checks a guest's replica, stored definition and dry runs.
func (a *assessment) checkGuest(g *member) {
	s := a.survey
	name := g.name.String()
	if !s.moves() { // a move catches up, or says what is lost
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
	case reported != "": // the report may be outdated, and a planned move stores the truth before it checks again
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
	case !s.moves() && errors.Is(g.err, ErrNoDefinition): // it fails a drill, but is no reason to keep the other guests down
		a.problem(g, "%v", g.err)
	default:
		a.Warnings.Add(name, "only the disks move: "+g.err.Error())
		a.OnlyDisks = append(a.OnlyDisks, name)
	}
}

// LacksDisks words the problem of a guest with disks outside its directory.
func LacksDisks(targets string) string {
	return "these disks are not protected, and stay at its host: " + targets + "; repeat `guest protect` there"
}

// LacksHook words the problem of a hypervisor whose start has warned of [guest.HookFile].
func LacksHook(uri string) string {
	return uri + " lacks the hook that keeps a guest from running twice: install " + guest.HookFile + ", and restart libvirt's daemon"
}

// checkTrials reports what the dry runs of a guest have found.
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
			a.Warnings.Add(name, err.Error())
		}
	}
	for _, warning := range warningsOf(chosen.Started) {
		if warning == chosen.HookWarning {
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

// checkStoppable makes sure that a planned move knows where a guest runs.
func (a *assessment) checkStoppable(g *member) {
	const remedy = "name its hypervisor in the plan, by a URI that works from this machine, or store its site with `tidemark context add NAME --ssh root@HOST`"
	why := ""
	twice, choices := overview.RunsTwice(g.copy.status.Guest)
	active := g.active()
	mayHoldPermitAway := !g.atPrimary && g.record.Permit.Token != "" && !g.seenAway()

	switch {
	case len(active) > 1:
		why = fmt.Sprintf("it runs both on %s and on %s: compare the two sides, and power off the one whose writes you give up",
			active[0].host.uri, active[1].host.uri)
		a.unsafe.Add(g.name.String(), why, hints.Here("mirror", "status", g.name.Pool))
		a.twice = append(a.twice, g)
		return
	case twice != "" && len(g.instances) < 2: // otherwise the survey is newer than the hypervisors' reports
		why = twice + "; " + choices.String()
	case len(active) == 1 || g.arrived: // the move knows where it runs, or need not stop it
	case len(g.users) > 0:
		why = fmt.Sprintf("it seems to run where the plan cannot stop it, because %s has its disks open: shut it down, or %s",
			strings.Join(g.users, ", "), remedy)
	case mayHoldPermitAway:
		why = "it may be running at the other site: store a context of that site, or " + remedy
	}
	a.unsafe.Add(g.name.String(), why)
}

// offerPowerOffs adds the choices for the guests that run twice: for each hypervisor, one line that powers off its guests.
func (a *assessment) offerPowerOffs() {
	for _, h := range a.survey.hosts {
		choice := failover.Remark{Text: "to give up what runs on " + h.uri + " of site " + h.site + ", cut its power"}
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

// checkActive looks at a guest that a planned move is going to shut down.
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

// place chooses a hypervisor of this site for each guest. It prefers one that has had the guest before, which keeps what
// a stored definition cannot bring, unless the memory suffices only without that preference.
func (a *assessment) place() {
	s := a.survey
	hosts := slices.DeleteFunc(slices.Clone(s.hosts), func(h *host) bool { return !h.here || h.err != nil })
	var anywhere, atHome []Demand
	for _, g := range s.members {
		if i, runs := g.activeHere(); runs {
			a.placed[g] = i.host
		} else if g.isGuest() {
			wide, narrow := g.demands(hosts)
			if s.Plan.KeepsOff(g.name.String()) {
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

// demands returns what a guest needs, twice. anywhere offers it the hosts at which its dry run has passed, and atHome
// only those among them that have had it before. If no host is left, a demand keeps the wider choice: a hook may yet
// create what a host lacks.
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
