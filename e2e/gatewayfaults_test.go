package e2e_test

import (
	"maps"
	"slices"
	"time"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
)

// The stages of TestGatewayNemesis, each with the faults that it allows.

func (o *ordeal) oneNode() faults {
	s := startSite(o.t, "east")
	o.populate(s, []*site{s})
	return faults{
		"kill":    func() { s.kill(); s.start() },
		"restart": func() { s.terminate(); s.start() },
		"freeze": func() {
			h := o.someHosts()[0]
			waited := h.logged(ownerMissed)
			s.pause()
			h.awaitLogged(ownerMissed, waited+1)
			s.resume()
		},
		"kill-gateways":    func() { o.restartHosts(o.someHosts(), (*host).kill, func() {}) },
		"restart-gateways": func() { o.restartHosts(o.someHosts(), (*host).terminate, func() {}) },
		"kill-all":         func() { s.kill(); o.restartHosts(o.hosts, (*host).kill, func() { s.launch() }); s.awaitReady(o.t) },
	}
}

func (o *ordeal) badLinks() faults {
	s := startSite(o.t, "east")
	o.populate(s, []*site{s})
	far := o.hosts[2:]
	return faults{
		"freeze-gateways": func() { o.keepAway(o.someHosts(), (*host).pause, (*host).resume) },
		"cut":             func() { o.keepAway(far, onLinks((*link).Cut), onLinks((*link).Heal)) },
		"silence":         func() { o.keepAway(far, onLinks((*link).Stall), onLinks((*link).Heal)) },
		"cut-hang-up": func() {
			o.keepAway(far, onLinks((*link).Cut), func(h *host) { h.dropGuests(); each(h.links, (*link).Heal) })
		},
		"storm": func() { o.storm(func() { s.kill(); s.start() }) },
		// What the gateways sent before they died arrives beside what they send after.
		"silence-kill": func() {
			each(far, onLinks((*link).Stall))
			awaitServed(o.t, o.hosts[:2]...)
			o.restartHosts(far, (*host).kill, func() {})
			each(far, onLinks((*link).Heal))
		},
	}
}

func (o *ordeal) threeNodes() faults {
	c := newCluster(o.t, "east")
	c.start(c.nodes...)
	o.populate(c.nodes[0], c.nodes)
	c.keepThrice(guestDirectory)
	takeOver := func(strike, mend func(*site)) func() {
		return func() {
			victim := c.owner(o.shared.name, c.nodes...)
			strike(victim)
			c.owner(o.shared.name, c.but(victim)...)
			o.awaitServed()
			mend(victim)
			o.still(func() { c.awaitWhole(guestDirectory) }, o.images...)
			o.owner = c.owner(o.shared.name, c.nodes...)
		}
	}
	start := func(s *site) { s.start() }
	return o.inLongCourses(faults{
		"kill":    takeOver((*site).kill, start),
		"restart": takeOver((*site).terminate, start),
		"freeze":  takeOver((*site).pause, (*site).resume),
	}, faults{"storm": takeOver(func(s *site) { o.storm(s.kill); s.kill() }, start)})
}

// sitePair is two sites under an ordeal. Between faults east is the primary.
type sitePair struct {
	*ordeal
	east, west *site
	wire       *link
}

func (o *ordeal) twoSites() faults {
	p := sitePair{ordeal: o}
	p.east, p.west, p.wire = linkedPair(o.t)
	o.populate(p.east, []*site{p.east}, []*site{p.west})
	p.west.must("mirror", "add", guestDirectory)
	p.level(p.east, p.west)
	far := o.hosts[2:]
	all := faults{
		"fail-over": func() { p.move(p.east, p.west); p.move(p.west, p.east) },
		"force":     func() { p.force(o.betweenSharedWrites, func() {}) },
	}
	return o.inLongCourses(all, faults{
		"force-shared": func() { p.force(o.amidSharedWrites, func() {}) },
		"fail-over-cut": func() {
			o.keepAway(far, onLinks((*link).Cut), func(*host) {})
			p.east.must("mirror", "demote", guestDirectory)
			p.west.promote(guestDirectory)
			each(far, onLinks((*link).Heal))
			o.awaitServed()
			p.move(p.west, p.east)
		},
		// The recovery goes on without the far ones, whose own images lose nothing by that.
		"force-late": func() {
			o.setWindow(15 * time.Second)
			defer o.setWindow(sitetest.Distant)
			o.still(func() {
				p.force(func(lose func()) { lose(); each(far, onLinks((*link).Cut)) }, func() {
					awaitServed(o.t, o.hosts[:2]...)
					each(far, onLinks((*link).Heal))
				})
			}, o.shared)
		},
		"force-storm": func() {
			p.force(o.betweenSharedWrites, func() { o.storm(func() { p.west.kill(); p.west.start() }) })
		},
		"force-kill": func() {
			p.force(o.betweenSharedWrites, func() { p.west.kill(); p.west.start() })
		},
	})
}

func (p sitePair) level(from, to *site) {
	p.still(func() { awaitLevel(p.t, from, to, guestDirectory) }, p.images...)
}

func (p sitePair) move(from, to *site) {
	from.must("mirror", "demote", guestDirectory)
	p.audit.follow(from) // the other's journal may begin with a resync
	to.promote(guestDirectory)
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
	around(east.kill)
	p.wire.Cut()
	west.must("mirror", "promote", "--force", guestDirectory)
	then()
	p.awaitServed()
	if p.replays() == before {
		p.t.Error("no gateway has replayed anything")
	}
	east.start() // as a second primary, which no gateway may go back to
	p.awaitServed()
	p.wire.Heal()
	east.must("mirror", "demote", guestDirectory)
	east.awaitState(guestDirectory, "split_brain")
	east.must("mirror", "resync", guestDirectory)
	p.level(west, east)
	refused := west.conflictImages(guestDirectory)
	for _, image := range east.conflictImages(guestDirectory) { // what the resync has kept is not looked at here
		if !slices.ContainsFunc(refused, func(i api.Image) bool { return i.Name == image.Name }) {
			east.must("image", "remove", image.Name)
		}
	}
	p.move(west, east)
}

func (o *ordeal) replays() (n int) {
	for _, h := range o.hosts {
		n += h.logged("requests that were answered are replayed")
	}
	return n
}

// inLongCourses adds faults for which the usual run has no time.
func (o *ordeal) inLongCourses(all, more faults) faults {
	if courseTime(o.t) > 0 {
		maps.Copy(all, more)
	}
	return all
}

func (o *ordeal) powerCuts() faults {
	in := newInside(o.t, "east")
	in.start()
	o.populate(in.site, []*site{in.site})
	cut := func() { in.cutPower(o.random, func() {}) }
	return faults{
		"power":        func() { o.betweenSharedWrites(cut); in.start() },
		"power-shared": func() { o.amidSharedWrites(cut); in.start() },
		// The second cut meets the recovery, or what it has just put back.
		"power-twice": func() {
			o.betweenSharedWrites(func() { cut(); in.start(); cut() })
			in.start()
		},
		// The gateways replay from their disks.
		"power-kill": func() { o.betweenSharedWrites(cut); o.restartHosts(o.hosts, (*host).kill, in.start) },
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
			each(h.links, (*link).Cut)
		case 2:
			each(h.links, (*link).Stall)
		case 3, 4:
			each(h.links, (*link).Heal)
		case 5:
			h.dropGuests()
		default:
			o.restartHosts([]*host{h}, (*host).kill, func() {})
		}
	}
	each(o.hosts, onLinks((*link).Heal))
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
	each(hosts, (*host).start)
}

// keepAway strikes hosts until the owner has given their pipes up. The others must be served meanwhile.
func (o *ordeal) keepAway(hosts []*host, strike, mend func(*host)) {
	each(hosts, strike)
	for _, h := range hosts {
		o.owner.awaitClient(guestDirectory, h.name, api.ClientDelayed)
	}
	awaitServed(o.t, slices.DeleteFunc(slices.Clone(o.hosts), func(h *host) bool { return slices.Contains(hosts, h) })...)
	each(hosts, mend)
}

func onLinks(do func(*link)) func(*host) { return func(h *host) { each(h.links, do) } }

func each[T any](all []T, do func(T)) {
	for _, one := range all {
		do(one)
	}
}
