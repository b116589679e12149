package policy

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/redact"
	"tidemark/internal/host"
	"tidemark/internal/mirror/peers"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/stream/bus"
)

// PollInterval is how often a host is polled while its status is expected to change.
const askAge = 10 * time.Millisecond

// Client queries peers and hosts about their directories. It changes nothing at either site.
type asker struct {
	ledger   *ledger
	bus      *bus.Bus
	dialer   peers.Dialer
	self     string // the UUID of this site
	timeouts Timeouts
}

// New returns a client for the site with the UUID self.
func NewClient(l *ledger, b *bus.Bus, dialer peers.Dialer, self string, t Timeouts) *asker {
	return &asker{l, b, dialer, self, t}
}

// addressablePeers returns the peers of a pool that have an address, sorted by name.
func (a *asker) askable(pool string) []events.PeerAdded {
	peers := slices.DeleteFunc(a.ledger.peersOf(pool), func(peer events.PeerAdded) bool { return peer.URL == "" })
	slices.SortFunc(peers, func(a, b events.PeerAdded) int { return strings.Compare(a.Site, b.Site) })
	return peers
}

// connect opens a short-lived connection to a peer.
func (a *asker) connect(peer events.PeerAdded, name string) (*nats.Conn, error) {
	url, options, err := a.dialer.Route(peer)
	if err != nil {
		return nil, err
	}
	nc, err := peers.Reach(url, append(options, nats.Name(name), nats.Timeout(a.timeouts.Request), nats.NoReconnect())...)
	if err != nil {
		refused := peers.Refused(err, "the key of this site")
		return nil, fault.New(refused.Code, "%s: %s", redact.URL(peer.URL), peers.Cause(refused))
	}
	return nc, nil
}

// PeerCopies queries all addressable peers concurrently for their copies of a directory. openTimeout is how long to
// wait for a copy that has no host or is not open.
func (a *asker) askPeers(ctx context.Context, id events.DirectoryID, name events.DirectoryName, patience time.Duration) []api.PeerCopy {
	peers := a.askable(name.Pool)
	copies := make([]api.PeerCopy, len(peers))
	here, _ := a.askHolder(ctx, a.bus.Conn(), id, 0) // without a history, every copy of this name counts
	ctx, cancel := context.WithTimeout(ctx, a.timeouts.Request)
	defer cancel()
	var asking sync.WaitGroup
	for i, peer := range peers {
		asking.Go(func() {
			copies[i] = a.copyAt(ctx, peer, name, here.History, patience)
		})
	}
	asking.Wait()
	return copies
}

// copyAt queries a peer for its copy of the directory with the given history. An empty history matches any.
func (a *asker) copyAt(ctx context.Context, peer events.PeerAdded, name events.DirectoryName, history string, patience time.Duration) api.PeerCopy {
	c := api.PeerCopy{Site: peer.Site, URL: redact.URL(peer.URL), RemotePool: peer.RemotePool}
	err := func() error {
		nc, err := a.connect(peer, "tidemark promote")
		if err != nil {
			return err
		}
		defer nc.Close()
		d, err := api.ResolveAt(ctx, nc, peer, name)
		if fault.CodeOf(err) == fault.NotFound {
			return nil
		}
		if err != nil {
			return err
		}
		c.Role, c.Promoting = d.Role, d.Promoting
		if history != "" {
			at := host.Holding{Conn: nc, Directory: d.ID, Peer: peer, Self: a.self}
			theirs, err := at.Identity(ctx)
			if c.Other = err == nil && theirs != "" && theirs != history; c.Other {
				return nil
			}
		}
		if d.Role == events.Master || d.Promoting {
			return nil
		}
		status, err := a.askHolder(ctx, nc, d.ID, patience)
		c.Position = status.Position
		return err
	}()
	if err != nil {
		c.Error = err.Error()
	}
	return c
}

// HostStatus requests the status of a directory from its host, at this site or another. A host whose copy is not open
// has no position. It may be opening the copy or handing it over, so the request is repeated for openTimeout.
func (a *asker) askHolder(ctx context.Context, nc *nats.Conn, id events.DirectoryID, patience time.Duration) (api.Status, error) {
	ctx, cancel := context.WithTimeout(ctx, a.timeouts.Request)
	defer cancel()
	tick := time.NewTicker(askAge)
	defer tick.Stop()
	deadline := time.Now().Add(patience)
	var before error
	for {
		status, err := rpc.Call[api.Status](ctx, nc, api.HostSubject(id, api.DirectoryStatus), api.Nothing{})
		switch {
		case err == nil && status.Stream != "":
			return status, nil
		case err == nil:
			err = fault.New(fault.NotReady, "the copy is not open (%s): %s", status.State, cmp.Or(status.Error, "try again"))
		case ctx.Err() != nil && before != nil:
			return status, before // more informative than the timeout
		case !rpc.Nobody(err) && fault.CodeOf(err) != fault.NotReady: // otherwise the host is starting or stopping
			return status, err
		}
		if time.Now().After(deadline) {
			return status, err
		}
		before = err
		select {
		case <-tick.C:
		case <-ctx.Done():
			return status, err
		}
	}
}

// ResolveHistory returns the history of the directory that a name refers to; see [state.ChooseHistory]. With a single
// peer the name is unambiguous, so it sends no request.
func (a *asker) meant(ctx context.Context, name events.DirectoryName, from string) (history string, err error) {
	peers := a.askable(name.Pool)
	if from == "" && len(peers) < 2 {
		return "", nil
	}
	return which(name, from, a.namesakes(ctx, name, peers))
}

// namesakes queries peers concurrently for the history of their directory with the given name.
func (a *asker) namesakes(ctx context.Context, name events.DirectoryName, peers []events.PeerAdded) []namesake {
	found := make([]namesake, len(peers))
	ctx, cancel := context.WithTimeout(ctx, a.timeouts.Request)
	defer cancel()
	var asking sync.WaitGroup
	for i, peer := range peers {
		asking.Go(func() {
			history, err := a.identify(ctx, peer, name)
			found[i] = namesake{peer.Site, history, err}
		})
	}
	asking.Wait()
	return slices.DeleteFunc(found, func(n namesake) bool { return fault.CodeOf(n.err) == fault.NotFound })
}

func (a *asker) identify(ctx context.Context, peer events.PeerAdded, name events.DirectoryName) (history string, err error) {
	nc, err := a.connect(peer, "tidemark question")
	if err != nil {
		return "", err
	}
	defer nc.Close()
	d, err := api.ResolveAt(ctx, nc, peer, name)
	if err != nil {
		return "", err
	}
	return a.historyAt(ctx, nc, peer, d.ID)
}

// historyAt returns the history of a directory at a peer.
func (a *asker) historyAt(ctx context.Context, nc *nats.Conn, peer events.PeerAdded, id events.DirectoryID) (history string, err error) {
	history, err = host.Holding{Conn: nc, Directory: id, Peer: peer, Self: a.self}.Identity(ctx)
	if err == nil && history == "" {
		err = fault.New(fault.NotReady, "its copy is empty")
	}
	return history, err
}
