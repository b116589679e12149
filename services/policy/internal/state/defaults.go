package state

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

// PoolSettings are the latest settings of a pool.
type PoolSettings events.PoolConfigured

// With returns the settings with the requested changes.
func (p PoolSettings) With(r api.PoolSettings) PoolSettings {
	override(&p.Masters, r.Masters)
	if r.ScrubEvery != nil {
		p.ScrubEvery = cmp.Or(*r.ScrubEvery, events.ScrubNever)
	}
	return p
}

// CheckPoolSettings returns an error for settings that no pool of the site can have. The default number of masters may
// not exceed the number of nodes. However, up to [api.SafeMasters] are always allowed, so that a small site can prepare
// to grow.
func (s *State) CheckPoolSettings(r api.PoolSettings) error {
	if r.ScrubEvery != nil {
		every := *r.ScrubEvery
		if every != 0 && (every < api.ScrubEveryMin || every > api.SettingMax) {
			return fault.New(fault.Usage, "a scrub every %s: the interval must be from one second to 365 days, or off", every)
		}
	}
	switch nodes := s.ActiveNodes(); {
	case r.Masters == nil:
	case *r.Masters < 1:
		return fault.New(fault.Usage, "%d masters: a directory has at least 1", *r.Masters)
	case *r.Masters > max(len(nodes), api.SafeMasters):
		return tooFewNodesError(Cluster{Masters: *r.Masters}, nodes)
	}
	return nil
}

// PoolWarnings lists the effects of a change of a pool's settings that may surprise an operator. replicas is the number
// of NATS servers that store the site's streams.
func (s *State) PoolWarnings(r api.PoolSettings, replicas int) (all []prose.Text) {
	if r.Masters == nil {
		return nil
	}

	nodes := len(s.copyNodes())
	want := Cluster{DefaultMasters: *r.Masters}
	got := want.fitDefault(nodes)
	if got.Masters < want.DefaultMasters {
		all = append(all, prose.Sprintf("the site has %s: new directories get %s until it has %d",
			Plural(nodes, "node", "nodes"), got, want.DefaultMasters))
	}

	others := 0
	for _, d := range s.Directories {
		if d.Name.Pool == r.Pool && s.Intended(d).Masters != got.Masters {
			others++
		}
	}
	if others > 0 {
		all = append(all, prose.Sprintf("this applies to new directories, and the pool has %s with another number of masters: change each with `%s`",
			Plural(others, "directory", "directories"), hints.Command("cluster", "set", r.Pool+"/DIR", "--masters", fmt.Sprint(*r.Masters))))
	}
	return append(all, lists.Map(got.Warnings(replicas), prose.Plain)...)
}

// DefaultMasters returns the default that a new directory of a pool gets. Zero means one master.
func (s *State) DefaultMasters(pool string) int {
	if p := s.Pools[pool]; p != nil && p.Settings.Masters > 1 {
		return p.Settings.Masters
	}
	return 0
}

// fitDefault returns the configuration of copies that applies at a site with the given number of nodes. If an operator
// chose the number of masters (DefaultMasters is 0), that number stays. Otherwise the directory gets its default number
// of masters, limited to the nodes that its slaves and soft copies leave free.
//
// With two masters, writes stop when either is down. So at a site of two nodes, a directory with one master gets a
// second master only if its default is exactly two. This exception does not apply to a directory that already has
// several masters.
func (c Cluster) fitDefault(nodes int) Cluster {
	c = c.OrSingle()
	staysSingle := nodes == 2 && c.DefaultMasters != 2 && c.Masters == 1
	if c.DefaultMasters > 0 && !staysSingle {
		nodesForMasters := nodes - c.Slaves - len(c.softNodes())
		c.Masters = max(min(c.DefaultMasters, nodesForMasters), 1)
	}
	return c
}

// Intended returns the effective configuration that a directory has, or gets with the next decision.
func (s *State) Intended(d *Directory) Cluster { return s.fit(d, d.Cluster) }

// Requested returns the configuration of a directory after a request.
func (s *State) Requested(d *Directory, r api.ClusterSettings) Cluster {
	c := d.Cluster
	override(&c.Slaves, r.Slaves)
	override(&c.SoftSlave, r.SoftSlave)
	override(&c.SoftMaster, r.SoftMaster)
	if r.Masters != nil {
		c.Masters = *r.Masters
		c.DefaultMasters = 0
		return c
	}
	return s.fit(d, c)
}

// fit returns c, a configuration of the copies of d, with its default number of masters adjusted to the site's nodes.
// The number is not adjusted if an operator chose it.
func (s *State) fit(d *Directory, c Cluster) Cluster {
	if c.DefaultMasters == 0 {
		return c.OrSingle()
	}
	return c.fitDefault(len(s.withSeatsOf(d, s.copyNodes())))
}

// copyNodes returns the active nodes that have ever run a replayer, without which a node can keep no standby.
func (s *State) copyNodes() []string {
	return slices.DeleteFunc(s.ActiveNodes(), func(node string) bool {
		_, known := s.Traits[Key{node, events.ServiceReplayer}]
		return !known
	})
}

// withSeatsOf returns nodes, extended by each further node that has a seat of d and is not retired. The caller's list
// may lack such a node, because the stream INSTANCES, which records the site's nodes, may have been recreated.
func (s *State) withSeatsOf(d *Directory, nodes []string) []string {
	for seat := range d.Mapping.all() {
		seated := seat.wanted() && seat.Node != ""
		if seated && !s.Retired[seat.Node] && !slices.Contains(nodes, seat.Node) {
			nodes = append(nodes, seat.Node)
		}
	}
	return nodes
}

// defaultChange returns the next fact that a directory needs because of defaults, or nil. First comes the fact that
// publishes its default settings, if the hosts have not been told of them. Then comes the fact that adjusts its masters
// to its default number and the site's nodes. A directory that is being removed needs neither.
func (v *view) defaultChange() events.Fact {
	if v.d.SettingsUnpublished && !v.d.Removing {
		return v.d.Settings.Fact(v.d, v.now)
	}
	if next := v.s.Intended(v.d); next != v.d.Cluster.OrSingle() && !v.d.Removing {
		return next.Fact(v.d, v.now)
	}
	return nil
}

// DefaultIsApplied reports whether a directory is configured as its default requires, or is gone.
func (s *State) DefaultIsApplied(id events.DirectoryID) bool {
	v := newView(s, id, 0, "")
	return v == nil || v.defaultChange() == nil
}

// AwaitsCopies reports whether a live node is about to get a copy of a directory, or is still making it.
func (s *State) AwaitsCopies(id events.DirectoryID, now events.Instant) bool {
	v := newView(s, id, now, "")
	if v == nil || v.cluster == nil {
		return false
	}
	unfinished := func(m *member) bool { return !m.isHealthy() && !m.isBroken() }
	return slices.ContainsFunc(v.cluster.members, unfinished) || Decide(s, id, now, "").Fact != nil
}

// DefaultWarning explains why a directory has fewer masters than its default, or returns "".
func (s *State) DefaultWarning(d *Directory) string {
	c := s.Intended(d)
	nodes := s.withSeatsOf(d, s.copyNodes())
	if c.Masters >= c.DefaultMasters {
		return ""
	}
	return fmt.Sprintf("%s gets %s instead of its default of %d: each copy needs a node of its own, and the site has %d (%s)",
		d.Name, Plural(c.Masters, "master", "masters"), c.DefaultMasters, len(nodes), strings.Join(nodes, ", "))
}

// shortageWarning returns a warning if the site has so few nodes that some directories get fewer masters than their
// default, and too few to survive the loss of a node. Otherwise it returns "".
func (s *State) shortageWarning() string {
	short := slices.DeleteFunc(s.activeDirectories(), func(d *Directory) bool {
		return s.Intended(d).Masters >= min(d.Cluster.DefaultMasters, api.SafeMasters)
	})
	if len(short) == 0 {
		return ""
	}
	return fmt.Sprintf("%s; add a node, or the loss of another can stop writes in %s",
		s.DefaultWarning(short[0]), Plural(len(short), "directory", "directories"))
}

// hasSingleMaster reports whether a directory has only one master although the site is a cluster. Such a directory
// has no other master to take over when its node is lost.
func (s *State) hasSingleMaster(d *Directory) bool {
	for k := range s.Instances {
		if s.Traits[k].FailureTimeout != 0 { // only the nodes of a cluster report a failure timeout
			return !d.Removing && s.Intended(d).Masters == 1
		}
	}
	return false
}
