package journal

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/host"
	"tidemark/internal/host/followers"
	"tidemark/internal/nbd"
	"tidemark/services/journal/internal/writer"
)

// cluster is what policy has published about a directory's copies at this site.
type cluster struct {
	configured bool // the directory has a cluster configuration
	masters    int
	softMaster string         // its node, or empty
	outage     *writer.Outage // nil while the masters have a quorum
}

// evolve returns the cluster after a fact that was received at now.
func (c cluster) evolve(fact events.Fact, now time.Time) cluster {
	switch f := fact.(type) {
	case *events.ClusterConfigured:
		c.configured = true
		c.masters = f.Masters
		c.softMaster = f.SoftMaster
	case *events.QuorumChanged:
		if f.Outcome == events.OutcomeAgreed {
			c.outage = nil
			break
		}
		since := now
		if c.outage != nil { // a new reason does not restart the timeout
			since = c.outage.Since
		}
		cause := fault.New(fault.NoQuorum, "no quorum of masters: %s", cmp.Or(f.Reason, string(f.Outcome)))
		c.outage = &writer.Outage{Cause: cause, Since: since}
	}
	return c
}

// evolveCluster applies a fact about a directory's cluster, and announces the change. The first such fact also closes
// c.clustered.
func (c *overrides) evolveCluster(id events.DirectoryID, fact events.Fact) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.clusters[id] = c.clusters[id].evolve(fact, time.Now())
	c.notifyLocked(id)
	if !wait.Fired(c.clustered) {
		close(c.clustered)
	}
}

// withAnnounceTimeout bounds a request to a replicated log, which may lack a quorum.
func (e *environment) withAnnounceTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	if !e.replicated() {
		return ctx, func() {}
	}
	return context.WithTimeout(ctx, e.deps.Timeouts.Announce)
}

// replicated reports whether several servers store the site's logs.
func (e *environment) replicated() bool { return e.deps.Bus.Replicas() > 1 }

// copies answers questions about one directory's copies at the nodes of this site, as far as this node knows them.
type copies struct {
	overrides *overrides
	followers *followers.Tracker
	site      string // UUID of this site
	id        events.DirectoryID
}

// cluster returns policy's view of the copies, and a channel that is closed when it may have changed.
func (c copies) cluster() (cluster, <-chan struct{}) {
	known := c.overrides
	known.mu.Lock()
	defer known.mu.Unlock()
	return known.clusters[c.id], known.changedLocked(c.id)
}

// configured reports whether the directory has a cluster configuration.
func (c copies) configured() bool {
	current, _ := c.cluster()
	return current.configured
}

// outage returns nil while the masters have a quorum.
func (c copies) outage() *writer.Outage {
	current, _ := c.cluster()
	return current.outage
}

// severalMasters reports whether another copy can take the owner's place.
func (c copies) severalMasters() bool {
	current, _ := c.cluster()
	return current.masters > 1
}

// include reports whether a follower of the journal is one of the copies in this site's cluster, such as a standby or a
// former owner. Unlike a replica, such a copy repairs itself, and policy reports its problems.
func (c copies) include(f events.PositionCommitted) bool {
	return f.Site == c.site && c.configured()
}

// checkEmptyStart returns an error if this node must not start the directory from an empty copy. That is the case if
// the directory has several masters, and some copy has reported a position after the start of the journal. The
// directory then has data, and a node that has this data must open it.
func (c copies) checkEmptyStart(ctx context.Context) error {
	if err := c.overrides.await(ctx); err != nil {
		return err
	}
	hasData := func(f events.PositionCommitted) bool { return f.Mark.Position > 0 }
	if !c.severalMasters() || !slices.ContainsFunc(c.followers.Of(c.id), hasData) {
		return nil
	}
	return absentError{fault.New(fault.NotReady,
		"this node has no copy of it, and creates none: another master has to open it; bring back a node that has its files")}
}

// pollInterval is how often a client that waits for its directory checks for it.
const pollInterval = 50 * time.Millisecond

// expected tracks the directories that this node is about to take over. Until the acquire arrives, only their pools are
// known, not their names.
type expected struct {
	mu sync.Mutex
	of map[events.DirectoryID]arrival
}

type arrival struct {
	pool  string
	until time.Time
}

// onMapped handles the fact that policy has assigned a directory to a node, at a site with clusters. If this node is to
// become the owner, onMapped records that an acquire is expected, so that NBD clients wait for the directory. If
// another node takes the directory over from this node, the directory's NBD sessions here stop waiting for its return.
func (s *Service) onMapped(f *events.DirectoryMapped) {
	ownedHere := f.Node == s.deps.Node.Name && f.Role == events.Master
	arriving := ownedHere && s.directories.Get(f.Directory) == nil
	s.expected.set(f, arriving, s.deps.Timeouts.Acquire)
	if f.TakeOver != nil && f.TakeOver.From == s.deps.Node.Name {
		for r := range s.resumables.of(f.Directory) {
			r.preventResume() // its client must find the new owner as soon as possible
		}
	}
}

// set records whether this node expects to acquire the directory that f assigns. If arriving is true, the directory is
// expected until the timeout has passed. Otherwise any earlier expectation is dropped.
func (e *expected) set(f *events.DirectoryMapped, arriving bool, timeout time.Duration) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.of == nil {
		e.of = map[events.DirectoryID]arrival{}
	}
	delete(e.of, f.Directory)
	if arriving {
		e.of[f.Directory] = arrival{pool: f.Pool, until: time.Now().Add(timeout)}
	}
}

// expects reports whether this node expects to acquire a directory of a pool.
func (s *Service) expects(pool string) bool {
	e := &s.expected
	now := time.Now()
	e.mu.Lock()
	defer e.mu.Unlock()
	overdueOrArrived := func(id events.DirectoryID, a arrival) bool { return now.After(a.until) || s.directories.Get(id) != nil }
	maps.DeleteFunc(e.of, overdueOrArrived)
	for _, a := range e.of {
		if a.pool == pool {
			return true
		}
	}
	return false
}

// exports delays an NBD client while its directory may be about to be acquired here. Otherwise the client would get the
// read-only export of the standby that is taking over, or no export at all.
type exports struct {
	host.Exports[*directory]
	expects func(pool string) bool
	timeout time.Duration // Timeouts.Acquire
}

// Open implements [nbd.Exports].
func (e exports) Open(ctx context.Context, name string) (nbd.Device, error) {
	image, err := events.ParseImage(name)
	if err != nil {
		return e.Exports.Open(ctx, name) // which reports the invalid name
	}
	deadline := time.Now().Add(e.timeout)
	for time.Now().Before(deadline) {
		mayArrive := e.expects(image.Pool) && !e.isHosted(image.DirectoryName)
		if !mayArrive || !wait.Sleep(ctx, pollInterval) {
			break
		}
	}
	return e.Exports.Open(ctx, name)
}

func (e exports) isHosted(name events.DirectoryName) bool {
	return slices.ContainsFunc(e.Hosted(), func(d *directory) bool { return d.dir.Name == name })
}
