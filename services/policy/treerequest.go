package policy

import (
	"context"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

func (t *treeFollower) handlers() []rpc.Handler {
	return []rpc.Handler{
		rpc.On(api.MirrorFollow, t.mirrorFollow),
		rpc.On(api.MirrorUnfollow, t.mirrorUnfollow),
		rpc.On(api.MirrorAvailable, t.mirrorAvailable),
	}
}

// mirrorFollow follows a tree, and immediately adds the directories that already exist in it.
func (t *treeFollower) mirrorFollow(ctx context.Context, r api.Track) (api.Tree, error) {
	at, err := checkName(r.DirectoryName)
	if err != nil {
		return api.Tree{}, err
	}
	_, err = t.stateLog.Change(ctx, "follow "+api.TreeName(at), events.StreamDirectories, func(state *State) (events.Fact, error) {
		p := state.Pools[at.Pool]
		if p == nil {
			return nil, NoPoolError(at.Pool)
		}
		if err := p.CheckCanFollow(at.Pool); err != nil {
			return nil, err
		}
		peer, err := p.SourcePeer(at.Pool, r.From)
		if err != nil {
			return nil, err
		}
		return &events.TreeTracked{Pool: at.Pool, Path: at.Path, Peer: peer, At: state.Trees.stamp(at.Pool, Now())}, nil
	})
	if err != nil {
		return api.Tree{}, err
	}
	first, cancel := context.WithTimeout(ctx, t.timeouts.FirstRound)
	defer cancel()
	problems := t.followPool(first, at.Pool).problems
	tree := t.describeTree(at)
	for of := range problems {
		switch {
		case of.site != "":
			tree.Silent = append(tree.Silent, of.site)
		case within(of.DirectoryName, at):
			tree.Troubled++
		}
	}
	slices.Sort(tree.Silent)
	return tree, nil
}

// SourcePeer returns the UUID of the addressable peer with a site name. An empty name means any peer.
func (p *Pool) SourcePeer(pool, site string) (peer string, err error) {
	if site == "" {
		return "", nil
	}
	for uuid, peer := range p.Peers {
		if peer.Site == site && peer.URL != "" {
			return uuid, nil
		}
	}
	return "", fault.New(fault.NotFound, "the pool %q has no peer %q that can be followed", pool, site)
}

// mirrorUnfollow stops following a tree. Its existing replicas stay and keep replicating.
func (t *treeFollower) mirrorUnfollow(ctx context.Context, r events.DirectoryName) (api.Tree, error) {
	at, err := checkName(r)
	if err != nil {
		return api.Tree{}, err
	}
	_, err = t.stateLog.Change(ctx, "no longer follow "+api.TreeName(at), events.StreamDirectories, func(state *State) (events.Fact, error) {
		if state.Pools[at.Pool] == nil {
			return nil, NoPoolError(at.Pool)
		}
		_, around := state.Trees.Containing(at)
		if !around.Followed && !slices.ContainsFunc(state.Trees.FollowedRoots(at.Pool), func(n events.DirectoryName) bool { return within(n, at) }) {
			return nil, notFollowedError(at)
		}
		return &events.TreeDropped{Pool: at.Pool, Path: at.Path, At: state.Trees.stamp(at.Pool, Now())}, nil
	})
	if err != nil {
		return api.Tree{}, err
	}
	return t.describeTree(at), nil
}

func (t *treeFollower) describeTree(at events.DirectoryName) api.Tree {
	return Get(t.stateLog, func(state *State) api.Tree { return state.DescribeTree(at) })
}

// mirrorAvailable lists the directories of a pool at its other sites.
func (t *treeFollower) mirrorAvailable(ctx context.Context, r api.PoolFilter) (api.Available, error) {
	if err := events.CheckName(r.Pool); err != nil {
		return api.Available{}, fault.New(fault.Usage, "pool: %w", err)
	}
	if err := t.stateLog.Sync(ctx); err != nil {
		return api.Available{}, err
	}
	if Get(t.stateLog, func(state *State) bool { return state.Pools[r.Pool] == nil }) {
		return api.Available{}, NoPoolError(r.Pool)
	}
	surveyCtx, cancel := context.WithTimeout(ctx, t.timeouts.Survey)
	defer cancel()
	listings := t.remote.ListPool(surveyCtx, r.Pool, true)
	offers := offersOf(r.Pool, listings)
	t.remote.IdentifyOffers(surveyCtx, t.filter(offers, func(o offer, v OfferDecision) bool { return v.NeedsHistory || o.disputed() }))
	return Get(t.stateLog, func(state *State) api.Available { return state.Available(r.Pool, offers, listings) }), nil
}

// Available describes the offers of a pool's peers, the peers that did not reply, and the followed trees.
func (s *State) Available(pool string, offers []offer, listings []*Listing) api.Available {
	out := api.Available{Directories: []api.AvailableDirectory{}, Trees: []api.Tree{}}
	for _, o := range offers {
		out.Directories = append(out.Directories, s.describeOffer(o)...)
	}
	for _, a := range listings {
		if a.err != nil {
			out.Directories = append(out.Directories, api.AvailableDirectory{Site: a.peer.Site, Followers: []string{}, Error: a.err.Error()})
		}
	}
	for _, at := range s.Trees.FollowedRoots(pool) {
		out.Trees = append(out.Trees, s.DescribeTree(at))
	}
	return out
}
