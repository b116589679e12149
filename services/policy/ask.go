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

// askAge is how often a holder is asked whose answer is about to change.
const askAge = 10 * time.Millisecond

// asker asks the peers of a pool about their directories. It changes nothing, here or there.
type asker struct {
	ledger *ledger
	bus    *bus.Bus
	dialer peers.Dialer
	self   string // the UUID of this site
}

// askable returns the peers of a pool that have an address, by name.
func (a *asker) askable(pool string) []events.PeerAdded {
	peers := slices.DeleteFunc(a.ledger.peersOf(pool), func(peer events.PeerAdded) bool { return peer.URL == "" })
	slices.SortFunc(peers, func(a, b events.PeerAdded) int { return strings.Compare(a.Site, b.Site) })
	return peers
}

// connect connects to a peer for a few questions.
func (a *asker) connect(peer events.PeerAdded, name string) (*nats.Conn, error) {
	url, options, err := a.dialer.Route(peer)
	if err != nil {
		return nil, err
	}
	nc, err := peers.Reach(url, append(options, nats.Name(name), nats.Timeout(a.ledger.timeouts.Request), nats.NoReconnect())...)
	if err != nil {
		refused := peers.Refused(err, "the key of this site")
		return nil, fault.New(refused.Code, "%s: %s", redact.URL(peer.URL), peers.Cause(refused))
	}
	return nc, nil
}

// askPeers asks the peers of a pool that have an address, all at a time. patience is how
// long a copy that nobody holds, or that is not open, is waited for.
func (a *asker) askPeers(ctx context.Context, id events.DirectoryID, name events.DirectoryName, patience time.Duration) []api.PeerCopy {
	peers := a.askable(name.Pool)
	copies := make([]api.PeerCopy, len(peers))
	here, _ := a.askHolder(ctx, a.bus.Conn(), id, 0) // else every copy counts as one of the directory
	ctx, cancel := context.WithTimeout(ctx, a.ledger.timeouts.Request)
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

// copyAt asks a peer what it has of a directory with a history; an empty one is any.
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

// askHolder asks whoever holds a directory, here or at another site, how far it has come.
// One whose copy is not open does not know: it may just be opening it, or handing it over, so
// it is asked again for as long as patience lasts.
func (a *asker) askHolder(ctx context.Context, nc *nats.Conn, id events.DirectoryID, patience time.Duration) (api.Status, error) {
	ctx, cancel := context.WithTimeout(ctx, a.ledger.timeouts.Request)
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
			return status, before // it says more
		case !rpc.Nobody(err) && fault.CodeOf(err) != fault.NotReady: // else it ends or begins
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

// meant returns the history of the directory that is meant by a name; see which. Where there is one peer
// alone, nobody is asked in vain.
func (a *asker) meant(ctx context.Context, name events.DirectoryName, from string) (history string, err error) {
	peers := a.askable(name.Pool)
	if from == "" && len(peers) < 2 {
		return "", nil
	}
	return which(name, from, a.namesakes(ctx, name, peers))
}

// namesakes asks peers, all at a time, which directory of a name they have.
func (a *asker) namesakes(ctx context.Context, name events.DirectoryName, peers []events.PeerAdded) []namesake {
	found := make([]namesake, len(peers))
	ctx, cancel := context.WithTimeout(ctx, a.ledger.timeouts.Request)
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

// historyAt asks which directory one at a peer is.
func (a *asker) historyAt(ctx context.Context, nc *nats.Conn, peer events.PeerAdded, id events.DirectoryID) (history string, err error) {
	history, err = host.Holding{Conn: nc, Directory: id, Peer: peer, Self: a.self}.Identity(ctx)
	if err == nil && history == "" {
		err = fault.New(fault.NotReady, "its copy is empty")
	}
	return history, err
}
