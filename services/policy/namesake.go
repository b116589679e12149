package policy

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/advice"
	"tidemark/internal/api"
	"tidemark/internal/fault"
	"tidemark/internal/holder"
)

// A directory's name does not say which one it is: each site may have one of its own. What tells them
// apart, at all sites that have a copy, is their history.

// namesake is a directory of one name at another site.
type namesake struct {
	site    string
	history string // empty: it does not say, or has none yet
	err     error
}

// history returns that of the directory which a replica is to be of; empty while nobody knows it.
func (v *view) history() string {
	return cmp.Or(v.d.History, v.s.Measures[v.d.ID].History)
}

// which decides which directory of a name is meant by its copy at a site, or without one, among those
// that other sites have. Empty: the first one that is heard of.
func which(name events.DirectoryName, from string, have []namesake) (history string, err error) {
	if from != "" {
		return at(name, from, have)
	}
	known := slices.DeleteFunc(slices.Clone(have), func(n namesake) bool { return n.history == "" })
	if len(known) == 0 {
		return "", nil
	}
	var sites []string
	for _, n := range known {
		if n.history != known[0].history || len(sites) == 0 {
			sites = append(sites, n.site)
		}
	}
	if len(sites) > 1 {
		return "", fault.New(fault.Busy, "sites %s have different directories %s: say which one is meant (`%s`)",
			strings.Join(sites, " and "), name, advice.Command("mirror", "add", "--from", sites[0], name.String()))
	}
	if len(known) < len(have) { // one that does not say now may have another
		return "", nil
	}
	return known[0].history, nil
}

func at(name events.DirectoryName, site string, have []namesake) (history string, err error) {
	i := slices.IndexFunc(have, func(n namesake) bool { return n.site == site })
	switch {
	case i < 0:
		return "", fault.New(fault.NotFound, "no site %q that can be followed has a directory %s", site, name)
	case have[i].err != nil:
		return "", fault.New(fault.NotReady, "which directory %s site %s has is not known: %w", name, site, have[i].err)
	}
	return have[i].history, nil
}

// meant returns the history of the directory that is meant by a name; see which. Where there is one peer
// alone, nobody is asked in vain.
func (s *Service) meant(ctx context.Context, name events.DirectoryName, from string) (history string, err error) {
	peers := s.askable(name.Pool)
	if from == "" && len(peers) < 2 {
		return "", nil
	}
	return which(name, from, s.namesakes(ctx, name, peers))
}

// namesakes asks peers, all at a time, which directory of a name they have.
func (s *Service) namesakes(ctx context.Context, name events.DirectoryName, peers []events.PeerAdded) []namesake {
	found := make([]namesake, len(peers))
	ctx, cancel := context.WithTimeout(ctx, askTime)
	defer cancel()
	var asking sync.WaitGroup
	for i, peer := range peers {
		asking.Go(func() {
			history, err := s.identify(ctx, peer, name)
			found[i] = namesake{peer.Site, history, err}
		})
	}
	asking.Wait()
	return slices.DeleteFunc(found, func(n namesake) bool { return fault.CodeOf(n.err) == fault.NotFound })
}

func (s *Service) identify(ctx context.Context, peer events.PeerAdded, name events.DirectoryName) (history string, err error) {
	nc, err := s.connect(peer, "tidemark question")
	if err != nil {
		return "", err
	}
	defer nc.Close()
	d, err := api.ResolveAt(ctx, nc, peer, name)
	if err != nil {
		return "", err
	}
	return s.historyAt(ctx, nc, peer, d.ID)
}

// historyAt asks which directory one at a peer is.
func (s *Service) historyAt(ctx context.Context, nc *nats.Conn, peer events.PeerAdded, id events.DirectoryID) (history string, err error) {
	history, err = holder.Holding{Conn: nc, Directory: id, Peer: peer, Self: s.node.Site.UUID}.Identity(ctx)
	if err == nil && history == "" {
		err = fault.New(fault.NotReady, "its copy is empty")
	}
	return history, err
}
