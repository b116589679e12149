package host

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/cluster/site"
	"tidemark/internal/mirror/peers"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
)

// Clients tracks the followers of this site's journals and their positions. It decides which followers are admitted and
// what may be trimmed.
type Clients struct {
	Peers      *peers.Peers
	positions  *applier.Positions
	node       site.Node
	poolsRead  chan struct{}
	admissions wait.Signal // notified when Peers changes
}

// NewClients returns an empty fold.
func NewClients(node site.Node) *Clients {
	return &Clients{Peers: peers.New(), positions: applier.NewPositions(), node: node, poolsRead: make(chan struct{})}
}

// Self returns the client name under which this node's copies publish their commit positions.
func (c *Clients) Self() string { return clientName(c.node.Site.Name, c.node.Name) }

// IdentityAt returns the client name and site UUID that this node uses when it follows a peer.
func (c *Clients) As(peer events.PeerAdded) (client, site string) {
	site, name := c.node.Site.UUID, c.node.Site.Name
	if peer.SameSite {
		site, name = events.CopyPeer(site, name, peer.Pool)
	}
	return events.DeriveName(clientName(name, c.node.Name), ""), site
}

func clientName(site, node string) string { return site + "." + node }

// Follow keeps the folds of POOLS and POSITIONS up to date until ctx ends.
func (c *Clients) Follow(ctx context.Context, b *bus.Bus) error {
	group, inner := errgroup.WithContext(ctx)
	group.Go(func() error {
		return b.FollowFacts(inner, events.StreamPools, func() { close(c.poolsRead) }, func(seq uint64, f events.Fact) error {
			defer c.positions.StirAll()
			defer c.admissions.Notify()
			return c.Peers.Evolve(seq, f)
		})
	})
	group.Go(func() error { return c.positions.Follow(inner, b) })
	return group.Wait()
}

// AwaitLoaded blocks until the folds contain all previously published facts.
func (c *Clients) AwaitLoaded(ctx context.Context) error {
	for _, read := range []<-chan struct{}{c.poolsRead, c.positions.Known()} {
		select {
		case <-read:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// Admit returns an error if a site may not follow the directories of a pool now.
func (c *Clients) Admit(pool, site string) error {
	if site == c.node.Site.UUID {
		return nil
	}
	return c.Peers.Check(pool, site)
}

// Needed returns the position below which no client needs a directory's journal. It ignores sites that are no longer
// peers of the pool, and the primary site, whose commit positions here predate its promotion.
func (c *Clients) Needed(id events.DirectoryID, pool, primary string) events.Position {
	return c.positions.Needed(id, c.Self(), func(f events.PositionCommitted) bool {
		return f.Site == c.node.Site.UUID || f.Site != primary && c.Peers.Has(pool, f.Site)
	})
}

// Of returns the records of a directory's clients, sorted by name.
func (c *Clients) Of(id events.DirectoryID) []events.PositionCommitted {
	return c.positions.Clients(id)
}

// Others is [Clients.Of] without this node's own copy.
func (c *Clients) Others(id events.DirectoryID) []events.PositionCommitted {
	return slices.DeleteFunc(c.Of(id), func(f events.PositionCommitted) bool { return f.Client == c.Self() })
}

// Copies returns the clients of a directory at the other nodes of this site, by name.
func (c *Clients) Copies(id events.DirectoryID) []events.PositionCommitted {
	return slices.DeleteFunc(c.Others(id), func(f events.PositionCommitted) bool { return f.Site != c.node.Site.UUID })
}

// Own returns the latest record of this node's own copy, and false if that copy is not a client.
func (c *Clients) Own(id events.DirectoryID) (events.PositionCommitted, bool) {
	f, sequence := c.positions.Last(id, c.Self())
	return f, sequence > 0 && f.State != events.ClientRemoved
}

// IsFormerPeer reports whether a client belongs to a site that is no longer a peer of the pool.
func (c *Clients) Stranger(pool string, f events.PositionCommitted) bool {
	return f.Site != c.node.Site.UUID && !c.Peers.Has(pool, f.Site)
}

// Disconnected returns the clients for which a directory's journal no longer retains entries.
func (c *Clients) Disconnected(id events.DirectoryID) []string { return c.positions.Disconnected(id) }

// Register records a client of a directory's journal before anything that it needs can be trimmed. It returns
// [fault.Denied] if the client uses the name of this node's own copy.
func (c *Clients) Register(ctx context.Context, b *bus.Bus, f events.PositionCommitted) error {
	if f.Client == c.Self() {
		return fault.New(fault.Denied, "client %q is this node's own copy", f.Client)
	}
	release := c.positions.Pin(f.Directory, f.Client, f.Mark.Position)
	defer release()
	f.Role, f.Registered = events.Slave, true
	if known, err := c.find(f.Directory, f.Client); err == nil {
		f.LagAllowed = known[0].LagAllowed // until its next report
	}
	last, _ := c.positions.Last(f.Directory, f.Client)
	f.Starts = last.Starts
	if f.Site != c.node.Site.UUID { // a copy at this site publishes its own position, and its fencing token rules out duplicates
		c.positions.Said(f.Directory, f.Client, rpc.Caller(ctx), f.Mark)
	}
	if err := c.publish(ctx, b, f, events.ClientConnected); err != nil {
		return err
	}
	return c.returned(ctx, b, f)
}

// Disconnect stops retaining a directory's journal for a client or, if name is empty, for all clients except this
// node's own copy. It returns the clients that were not already disconnected. The error is [fault.NotFound] for an
// unknown client, and [fault.Usage] for this node's own copy.
func (c *Clients) Disconnect(ctx context.Context, b *bus.Bus, id events.DirectoryID, name string) ([]events.PositionCommitted, error) {
	if name == c.Self() {
		return nil, fault.New(fault.Usage, "client %q is the primary's own copy: its journal cannot do without it", name)
	}
	found, err := c.find(id, name)
	if err != nil {
		return nil, err
	}
	var done []events.PositionCommitted
	for _, f := range found {
		if f.State == events.ClientDisconnected {
			continue
		}
		f.Registered = false
		if err := c.publish(ctx, b, f, events.ClientDisconnected); err != nil {
			return done, err
		}
		done = append(done, f)
	}
	return done, nil
}

// Unregister removes a client until it is admitted again. It returns [fault.NotFound] for an unknown client.
func (c *Clients) Unregister(ctx context.Context, b *bus.Bus, id events.DirectoryID, name string) error {
	found, err := c.find(id, name)
	if err != nil {
		return err
	}
	for _, f := range found {
		f.Registered = false
		if err := c.publish(ctx, b, f, events.ClientRemoved); err != nil {
			return err
		}
	}
	return nil
}

// Dismiss is [Clients.Unregister] for the copy at another node of this site, if that is a client.
func (c *Clients) Dismiss(ctx context.Context, b *bus.Bus, id events.DirectoryID, node string) error {
	name := clientName(c.node.Site.Name, node)
	return c.unregisterAll(ctx, b, id, func(f events.PositionCommitted) bool { return f.Client == name })
}

// Overrule republishes the state of disconnected clients that have since reported themselves as connected. The stream
// retains only the latest record of each client, so a new reader would otherwise see their report. A client that was
// admitted again in the meantime is not affected.
func (c *Clients) Overrule(ctx context.Context, b *bus.Bus, id events.DirectoryID) error {
	for _, f := range c.positions.Overruled(id) {
		again := f
		again.At = events.InstantOf(time.Now())
		if err := c.restate(ctx, b, f, again); err != nil {
			return err
		}
	}
	return nil
}

// RecordIdle records how long a client has committed nothing since it reported f, so that the directory's next owner
// continues the count. A newer report of the client takes precedence.
func (c *Clients) KeepIdle(ctx context.Context, b *bus.Bus, f events.PositionCommitted, idle time.Duration) error {
	idled := f
	idled.Idle = idle
	return c.restate(ctx, b, f, idled)
}

// restate replaces a client's record with f, unless there is a newer record than known.
func (c *Clients) restate(ctx context.Context, b *bus.Bus, known, f events.PositionCommitted) error {
	last, seq := c.positions.Last(f.Directory, f.Client)
	if last != known {
		return nil
	}
	f.Incarnation, f.Epoch = "", 0 // the record does not come from the client itself
	seq, err := b.PublishOver(ctx, events.StreamPositions, seq, &f)
	if errors.Is(err, bus.ErrOvertaken) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("client %s: %w", f.Client, err)
	}
	c.positions.Note(seq, f)
	return nil
}

// find returns the named client or, if name is empty, all clients except this node's own copy.
func (c *Clients) find(id events.DirectoryID, name string) ([]events.PositionCommitted, error) {
	others := c.Others(id)
	if name == "" {
		if len(others) == 0 {
			return nil, fault.New(fault.NotFound, "the journal has no client but the primary's own copy")
		}
		return others, nil
	}
	for _, f := range others {
		if f.Client == name {
			return []events.PositionCommitted{f}, nil
		}
	}
	return nil, fault.New(fault.NotFound, "the journal has no client %q", name)
}

// publish records a client's new state.
func (c *Clients) publish(ctx context.Context, b *bus.Bus, f events.PositionCommitted, state events.ClientState) error {
	f.State, f.At = state, events.InstantOf(time.Now())
	f.Incarnation, f.Epoch = "", 0 // the record does not come from the client itself
	seq, err := b.Publish(ctx, events.StreamPositions, &f)
	if err != nil {
		return fmt.Errorf("client %s: %w", f.Client, err)
	}
	c.positions.Note(seq, f)
	return nil
}

// Admission admits the followers of one directory, in step with the applier that trims its journal.
type Gate struct {
	*Service
	Tail *applier.Applier
}

// Register records a follower at a mark that the journal still continues, with no trim in between. If the journal does
// not reach back that far, it returns [applier.ErrTrimmed] and retains nothing for the follower.
func (g Gate) Register(ctx context.Context, f events.PositionCommitted) error {
	return g.Tail.BetweenTrims(ctx, func(begins events.Position) error {
		if begins > f.Mark.Position {
			return fault.New(fault.NotReady, "the journal begins at %v: %w: %v", begins, applier.ErrTrimmed, f.Mark.Position)
		}
		return g.Service.Register(ctx, f)
	})
}
