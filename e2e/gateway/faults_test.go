//go:build medium || long

package gateway_test

import (
	"maps"
	"slices"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
)

// The stages of TestGatewayNemesis, each with the faults that it allows.

func (o *ordeal) oneNode() faults {
	s := harness.StartSite(o.t, "east")
	o.populate(s, []*harness.Site{s})
	return faults{
		"kill":    func() { s.Kill(); s.Start() },
		"restart": func() { s.Terminate(); s.Start() },
		"freeze": func() {
			h := o.someHosts()[0]
			waited := h.Logged(harness.OwnerMissed)
			s.Pause()
			h.AwaitLogged(harness.OwnerMissed, waited+1)
			s.Resume()
		},
		"kill-gateways":    func() { o.restartHosts(o.someHosts(), (*host).Kill, func() {}) },
		"restart-gateways": func() { o.restartHosts(o.someHosts(), (*host).Terminate, func() {}) },
		"kill-all":         func() { s.Kill(); o.restartHosts(o.hosts, (*host).Kill, func() { s.Launch() }); s.AwaitReady(o.t) },
	}
}

func (o *ordeal) badLinks() faults {
	s := harness.StartSite(o.t, "east")
	o.populate(s, []*harness.Site{s})
	far := o.hosts[2:]
	return faults{
		"freeze-gateways": func() { o.keepAway(o.someHosts(), (*host).Pause, (*host).Resume) },
		"cut":             func() { o.keepAway(far, onLinks((*harness.Link).Cut), onLinks((*harness.Link).Heal)) },
		"silence":         func() { o.keepAway(far, onLinks((*harness.Link).Stall), onLinks((*harness.Link).Heal)) },
		"cut-hang-up": func() {
			o.keepAway(far, onLinks((*harness.Link).Cut), func(h *host) { h.dropGuests(); each(h.links, (*harness.Link).Heal) })
		},
		"storm": func() { o.storm(func() { s.Kill(); s.Start() }) },
		// What the gateways sent before they died arrives beside what they send after.
		"silence-kill": func() {
			each(far, onLinks((*harness.Link).Stall))
			awaitServed(o.t, o.hosts[:2]...)
			o.restartHosts(far, (*host).Kill, func() {})
			each(far, onLinks((*harness.Link).Heal))
		},
	}
}

func (o *ordeal) threeNodes() faults {
	c := harness.NewCluster(o.t, "east")
	c.Start(c.Nodes...)
	o.populate(c.Nodes[0], c.Nodes)
	c.KeepThrice(harness.GuestDirectory)
	takeOver := func(strike, mend func(*harness.Site)) func() {
		return func() {
			victim := c.Owner(o.shared.name, c.Nodes...)
			strike(victim)
			c.Owner(o.shared.name, c.But(victim)...)
			o.awaitServed()
			mend(victim)
			o.still(func() { c.AwaitWhole(harness.GuestDirectory) }, o.images...)
			o.owner = c.Owner(o.shared.name, c.Nodes...)
		}
	}
	start := func(s *harness.Site) { s.Start() }
	return o.inLongCourses(faults{
		"kill":    takeOver((*harness.Site).Kill, start),
		"restart": takeOver((*harness.Site).Terminate, start),
		"freeze":  takeOver((*harness.Site).Pause, (*harness.Site).Resume),
	}, faults{"storm": takeOver(func(s *harness.Site) { o.storm(s.Kill); s.Kill() }, start)})
}

// sitePair is two sites under an ordeal. Between faults east is the primary.
type sitePair struct {
	*ordeal
	east, west *harness.Site
	wire       *harness.Link
}

func (o *ordeal) twoSites() faults {
	p := sitePair{ordeal: o}
	p.east, p.west, p.wire = harness.LinkedPair(o.t)
	o.populate(p.east, []*harness.Site{p.east}, []*harness.Site{p.west})
	p.west.Must("mirror", "add", harness.GuestDirectory)
	p.level(p.east, p.west)
	far := o.hosts[2:]
	all := faults{
		"fail-over": func() { p.move(p.east, p.west); p.move(p.west, p.east) },
		"force":     func() { p.force(o.betweenSharedWrites, func() {}) },
	}
	return o.inLongCourses(all, faults{
		"force-shared": func() { p.force(o.amidSharedWrites, func() {}) },
		"fail-over-cut": func() {
			o.keepAway(far, onLinks((*harness.Link).Cut), func(*host) {})
			p.east.Must("mirror", "demote", harness.GuestDirectory)
			p.west.Promote(harness.GuestDirectory)
			each(far, onLinks((*harness.Link).Heal))
			o.awaitServed()
			p.move(p.west, p.east)
		},
		// The recovery goes on without the far ones, whose own images lose nothing by that.
		"force-late": func() {
			o.setWindow(15 * time.Second)
			defer o.setWindow(sitetest.Distant)
			o.still(func() {
				p.force(func(lose func()) { lose(); each(far, onLinks((*harness.Link).Cut)) }, func() {
					awaitServed(o.t, o.hosts[:2]...)
					each(far, onLinks((*harness.Link).Heal))
				})
			}, o.shared)
		},
		"force-storm": func() {
			p.force(o.betweenSharedWrites, func() { o.storm(func() { p.west.Kill(); p.west.Start() }) })
		},
		"force-kill": func() {
			p.force(o.betweenSharedWrites, func() { p.west.Kill(); p.west.Start() })
		},
	})
}

func (p sitePair) level(from, to *harness.Site) {
	p.still(func() { harness.AwaitLevel(p.t, from, to, harness.GuestDirectory) }, p.images...)
}

func (p sitePair) move(from, to *harness.Site) {
	from.Must("mirror", "demote", harness.GuestDirectory)
	p.audit.follow(from) // the other's journal may begin with a resync
	to.Promote(harness.GuestDirectory)
	p.awaitServed()
}

// force promotes west while it lags, and calls then. The gateways must replay what it lacks.
func (p sitePair) force(around func(lose func()), then func()) {
	east, west := p.east, p.west
	p.level(east, west)
	p.wire.Stall()
	before := p.replays()
	for range 5 { // a guest's reads have writes between them
		p.awaitServed()
	}
	around(east.Kill)
	p.wire.Cut()
	west.Must("mirror", "promote", "--force", harness.GuestDirectory)
	then()
	p.awaitServed()
	if p.replays() == before {
		p.t.Error("no gateway has replayed anything")
	}
	east.Start() // as a second primary, which no gateway may go back to
	p.awaitServed()
	p.wire.Heal()
	east.Must("mirror", "demote", harness.GuestDirectory)
	east.AwaitState(harness.GuestDirectory, "split_brain")
	east.Must("mirror", "resync", harness.GuestDirectory)
	p.level(west, east)
	refused := west.ConflictImages(harness.GuestDirectory)
	for _, image := range east.ConflictImages(harness.GuestDirectory) { // what the resync has kept is not looked at here
		if !slices.ContainsFunc(refused, func(i api.Image) bool { return i.Name == image.Name }) {
			east.Must("image", "remove", image.Name)
		}
	}
	p.move(west, east)
}

func (o *ordeal) replays() (n int) {
	for _, h := range o.hosts {
		n += h.Logged("requests that were answered are replayed")
	}
	return n
}

// inLongCourses adds faults for which the usual run has no time.
func (o *ordeal) inLongCourses(all, more faults) faults {
	if harness.CourseTime(o.t) > 0 {
		maps.Copy(all, more)
	}
	return all
}

func (o *ordeal) powerCuts() faults {
	in := harness.NewInside(o.t, "east")
	in.Start()
	o.populate(in.Site, []*harness.Site{in.Site})
	cut := func() { in.CutPower(o.random, func() {}) }
	return faults{
		"power":        func() { o.betweenSharedWrites(cut); in.Start() },
		"power-shared": func() { o.amidSharedWrites(cut); in.Start() },
		// The second cut meets the recovery, or what it has just put back.
		"power-twice": func() {
			o.betweenSharedWrites(func() { cut(); in.Start(); cut() })
			in.Start()
		},
		// The gateways replay from their disks.
		"power-kill": func() { o.betweenSharedWrites(cut); o.restartHosts(o.hosts, (*host).Kill, in.Start) },
	}
}

// betweenSharedWrites has the owner lose entries when each write to the shared image is answered: all can be replayed.
func (o *ordeal) betweenSharedWrites(lose func()) { o.still(lose, o.shared) }

// amidSharedWrites has it lose them at any time. A lost write that was never answered is a gap for the clients that
// wrote after it.
func (o *ordeal) amidSharedWrites(lose func()) {
	o.shared.mayFail.Store(true)
	lose()
}

// storm strikes again before any client has recovered. The first host is spared, so that no other is ever alone with
// the shared image: it would get a lease, and lose that if it stayed away.
func (o *ordeal) storm(atOwner func()) {
	for range 12 {
		h := o.hosts[1+o.random.IntN(len(o.hosts)-1)]
		switch o.random.IntN(8) {
		case 0:
			atOwner()
		case 1:
			each(h.links, (*harness.Link).Cut)
		case 2:
			each(h.links, (*harness.Link).Stall)
		case 3, 4:
			each(h.links, (*harness.Link).Heal)
		case 5:
			h.dropGuests()
		default:
			o.restartHosts([]*host{h}, (*host).Kill, func() {})
		}
	}
	each(o.hosts, onLinks((*harness.Link).Heal))
}

// still does something while the guests of some images have nothing under way.
func (*ordeal) still(do func(), images ...*watchedImage) {
	for _, w := range images {
		if !w.resting.Swap(true) {
			w.gate.Lock()
			defer func() { w.gate.Unlock(); w.resting.Store(false) }()
		}
	}
	do()
}

// someHosts chooses two.
func (o *ordeal) someHosts() []*host {
	order := o.random.Perm(len(o.hosts))
	return []*host{o.hosts[order[0]], o.hosts[order[1]]}
}

func (o *ordeal) restartHosts(hosts []*host, end func(*host), meanwhile func()) {
	for _, h := range hosts {
		h.struck.Store(true)
		end(h)
	}
	meanwhile()
	each(hosts, (*host).Start)
}

// keepAway strikes hosts until the owner has given their pipes up. The others must be served meanwhile.
func (o *ordeal) keepAway(hosts []*host, strike, mend func(*host)) {
	each(hosts, strike)
	for _, h := range hosts {
		awaitClient(o.owner, harness.GuestDirectory, h.name, api.ClientDelayed)
	}
	awaitServed(o.t, slices.DeleteFunc(slices.Clone(o.hosts), func(h *host) bool { return slices.Contains(hosts, h) })...)
	each(hosts, mend)
}

func onLinks(do func(*harness.Link)) func(*host) { return func(h *host) { each(h.links, do) } }

func each[T any](all []T, do func(T)) {
	for _, one := range all {
		do(one)
	}
}
