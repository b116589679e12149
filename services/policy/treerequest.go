package policy

import (
	"context"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/status/hints"
	"tidemark/services/policy/internal/state"
	"tidemark/services/policy/internal/statelog"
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
	at, err := state.CheckName(r.DirectoryName)
	if err != nil {
		return api.Tree{}, err
	}
	_, err = t.stateLog.Change(ctx, "follow "+api.TreeName(at), events.StreamDirectories, func(st *state.State) (events.Fact, error) {
		p := st.Pools[at.Pool]
		if p == nil {
			return nil, state.NoPoolError(at.Pool)
		}
		if err := p.CheckCanFollow(at.Pool); err != nil {
			return nil, err
		}
		peer, err := p.SourcePeer(at.Pool, r.From)
		if err != nil {
			return nil, err
		}
		return &events.TreeTracked{Pool: at.Pool, Path: at.Path, Peer: peer, At: st.Trees.Stamp(at.Pool, statelog.Now())}, nil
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
		case state.Within(of.DirectoryName, at):
			tree.Troubled++
		}
	}
	slices.Sort(tree.Silent)
	return tree, nil
}

// mirrorUnfollow stops following a tree. Its existing replicas stay and keep replicating.
func (t *treeFollower) mirrorUnfollow(ctx context.Context, r events.DirectoryName) (api.Tree, error) {
	at, err := state.CheckName(r)
	if err != nil {
		return api.Tree{}, err
	}
	_, err = t.stateLog.Change(ctx, "no longer follow "+api.TreeName(at), events.StreamDirectories, func(st *state.State) (events.Fact, error) {
		if st.Pools[at.Pool] == nil {
			return nil, state.NoPoolError(at.Pool)
		}
		_, around := st.Trees.Containing(at)
		if !around.Followed && !slices.ContainsFunc(st.Trees.FollowedRoots(at.Pool), func(n events.DirectoryName) bool { return state.Within(n, at) }) {
			return nil, notFollowedError(at)
		}
		return &events.TreeDropped{Pool: at.Pool, Path: at.Path, At: st.Trees.Stamp(at.Pool, statelog.Now())}, nil
	})
	if err != nil {
		return api.Tree{}, err
	}
	return t.describeTree(at), nil
}

func (t *treeFollower) describeTree(at events.DirectoryName) api.Tree {
	return statelog.Get(t.stateLog, func(st *state.State) api.Tree { return st.DescribeTree(at) })
}

// mirrorAvailable lists the directories of a pool at its other sites.
func (t *treeFollower) mirrorAvailable(ctx context.Context, r api.PoolFilter) (api.Available, error) {
	if err := events.CheckName(r.Pool); err != nil {
		return api.Available{}, fault.New(fault.Usage, "pool: %w", err)
	}
	if err := t.stateLog.Sync(ctx); err != nil {
		return api.Available{}, err
	}
	if statelog.Get(t.stateLog, func(st *state.State) bool { return st.Pools[r.Pool] == nil }) {
		return api.Available{}, state.NoPoolError(r.Pool)
	}
	surveyCtx, cancel := context.WithTimeout(ctx, t.timeouts.Survey)
	defer cancel()
	listings := t.remote.ListPool(surveyCtx, r.Pool, true)
	offers := state.OffersOf(r.Pool, listings)
	t.remote.IdentifyOffers(surveyCtx, t.filter(offers, func(o state.Offer, v state.OfferDecision) bool { return v.NeedsHistory || o.Disputed() }))
	return statelog.Get(t.stateLog, func(st *state.State) api.Available { return st.Available(r.Pool, offers, listings) }), nil
}

// notFollowedError returns the error for a path at or below which no tree is followed.
func notFollowedError(at events.DirectoryName) error {
	return fault.New(fault.NotFound, "%s is not followed as a whole: `%s` lists what is", api.TreeName(at), hints.Command("mirror", "available", at.Pool))
}
