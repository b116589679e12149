package policy

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/wait"
	"tidemark/internal/cluster/site"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/stream/bus"
	"tidemark/services/policy/internal/remote"
	"tidemark/services/policy/internal/state"
	"tidemark/services/policy/internal/statelog"
)

const (
	// treePollMin is the delay before peers are listed again after a change. While nothing changes, the delay doubles up
	// to treePollIdle.
	treePollMin  = time.Second
	treePollIdle = 5 * time.Second
	// The delay is at least treePollFactor times as long as the listing took, up to treePollMax.
	treePollFactor = 20
	treePollMax    = 10 * time.Minute
	// treePoolsMax is how many pools are listed concurrently. An unreachable peer delays each of them.
	treePoolsMax = 8
)

// treeFollower follows whole trees. It records which trees are wanted, and adds the directories that peers have in
// them.
type treeFollower struct {
	stateLog *statelog.Log
	remote   *remote.Client
	ends     *endWatcher
	log      *slog.Logger
	timeouts Timeouts
}

// run polls the peers until ctx ends, and adds a replica for each new directory in a followed tree (a path below which
// the site mirrors everything). It polls at once when the set of followed trees changes.
func (t *treeFollower) run(ctx context.Context) {
	logged := treeProblems{}
	delay := treePollMin
	var tookBefore time.Duration
	for ctx.Err() == nil {
		wanted := statelog.Get(t.stateLog, (*state.State).WantedTrees)
		all := t.followPools(ctx, poolsOf(wanted))
		if ctx.Err() == nil {
			logged.logNew(t.log, all.problems)
		}
		delay = all.nextDelay(delay, tookBefore)
		tookBefore = all.took
		if t.awaitNextPoll(ctx, delay, wanted) {
			delay = treePollMin
		}
	}
}

// awaitNextPoll waits for the delay or a change of the wanted trees, and reports whether they changed.
func (t *treeFollower) awaitNextPoll(ctx context.Context, delay time.Duration, wanted map[events.DirectoryName]state.Tree) (changed bool) {
	if len(wanted) > 0 { // without a tree there is nothing to poll, so only a change ends the wait
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, delay)
		defer cancel()
	}
	return t.stateLog.Await(ctx, func(st *state.State) bool { return !maps.Equal(st.WantedTrees(), wanted) }) == nil
}

func poolsOf(trees map[events.DirectoryName]state.Tree) []string {
	var pools []string
	for at := range trees {
		pools = append(pools, at.Pool)
	}
	slices.Sort(pools)
	return slices.Compact(pools)
}

// pollResult is the result of listing the peers of one or more pools.
type pollResult struct {
	added    int
	took     time.Duration // the time of the slowest peer that replied, summed over the pools
	problems treeProblems
}

// followPools runs followPool for each pool concurrently, and merges the results.
func (t *treeFollower) followPools(ctx context.Context, pools []string) pollResult {
	results := make([]pollResult, len(pools))
	var g errgroup.Group
	g.SetLimit(treePoolsMax)
	for i, pool := range pools {
		g.Go(func() error {
			results[i] = t.followPool(ctx, pool)
			return nil
		})
	}
	_ = g.Wait() // none fails
	all := pollResult{problems: treeProblems{}}
	for _, r := range results {
		all.added += r.added
		all.took += r.took
		maps.Copy(all.problems, r.problems)
	}
	return all
}

// nextDelay returns the delay before the peers are polled again, given the previous delay. The delay is shortest after
// a poll that added replicas, and otherwise doubles up to treePollIdle. It is extended in proportion to the time that
// the peers took to reply, so that slow listings are requested less often. tookBefore is that time in the previous poll.
// Both must be long, because a single stall would otherwise leave new directories without a replica for minutes.
func (r *pollResult) nextDelay(previous, tookBefore time.Duration) time.Duration {
	delay := wait.Delay(previous, treePollIdle, 1)
	if r.added > 0 {
		delay = treePollMin
	}
	return max(delay, min(treePollFactor*min(r.took, tookBefore), treePollMax))
}

// problemKey identifies the subject of a problem: a directory, a peer's listing of a pool, or (without a path) the
// pool.
type problemKey struct {
	events.DirectoryName
	site string
}

// treeProblems are the reasons why wanted directories are not followed.
type treeProblems map[problemKey]prose.Text

// problemsLoggedMax is how many new problems of one poll are logged individually.
const problemsLoggedMax = 20

// logNew logs the current problems that c does not contain yet, and then replaces c's contents with the current ones.
func (c treeProblems) logNew(log *slog.Logger, current treeProblems) {
	fresh := 0
	for key, why := range current {
		if _, logged := c[key]; logged {
			continue
		}
		fresh++
		switch {
		case fresh > problemsLoggedMax: // summed up below
		case key.site != "":
			log.Warn("a site's directories cannot be listed: its new directories are not followed", "site", key.site, "pool", key.Pool, "error", why)
		case key.Path == "":
			log.Warn("peers' directories are not followed yet; retrying", "pool", key.Pool, "error", why)
		default:
			log.Warn("directory not followed, though it lies in a followed tree", "directory", key.String(), "reason", why)
		}
	}
	if fresh > problemsLoggedMax {
		log.Warn("more directories are not followed, though they lie in followed trees",
			"see", hints.Command("mirror", "available", "POOL"), "count", fresh-problemsLoggedMax)
	}
	clear(c)
	maps.Copy(c, current)
}

// followPool asks a pool's peers for their directories, and adds a replica for each directory that this site lacks and
// that lies in a followed tree (a path below which the site mirrors everything). It first handles the replicas whose
// directories were removed at their primaries. The result has the number of added replicas, and the reasons why wanted
// directories are not followed.
func (t *treeFollower) followPool(ctx context.Context, pool string) pollResult {
	r := pollResult{problems: treeProblems{}}
	poolKey := problemKey{Pool: pool}
	listings := t.remote.ListPool(ctx, pool, false)
	for _, listing := range listings {
		if listing.Err != nil {
			r.problems[problemKey{DirectoryName: poolKey.DirectoryName, site: listing.Peer.Site}] = prose.Of(listing.Err)
			continue
		}
		r.took = max(r.took, listing.Took)
	}

	offers := state.OffersOf(pool, listings)
	// Handle the removed directories first, because that may free names for the new replicas below.
	if err := t.ends.check(ctx, pool, listings, offers); err != nil && ctx.Err() == nil {
		r.problems[poolKey] = prose.Of(err)
	}

	// Requesting histories one by one is slow and may time out. The shuffle lets other directories go first next time.
	identifyCtx, cancel := context.WithTimeout(ctx, t.timeouts.Survey)
	defer cancel()
	wanted := t.filter(offers, isMissing)
	rand.Shuffle(len(wanted), func(i, j int) { wanted[i], wanted[j] = wanted[j], wanted[i] })
	for batch := range slices.Chunk(wanted, batchMax) {
		t.remote.IdentifyOffers(identifyCtx, t.filter(batch, needsHistory))
		added, err := t.addOffers(ctx, batch)
		r.added += added
		if err != nil {
			if ctx.Err() == nil {
				r.problems[poolKey] = prose.Of(err)
			}
			break
		}
	}

	t.stateLog.View(func(st *state.State) {
		for _, o := range offers {
			if decision := st.ClassifyOffer(o); decision.NeedsAction {
				r.problems[problemKey{DirectoryName: o.Name}] = decision.Reason
			}
		}
	})
	return r
}

// isMissing reports whether an offer may have to be followed. needsHistory reports whether the offer's peers must first
// report their histories.
func isMissing(_ state.Offer, v state.OfferDecision) bool    { return v.Add || v.NeedsHistory }
func needsHistory(_ state.Offer, v state.OfferDecision) bool { return v.NeedsHistory }

// filter returns the offers that match in the current state.
func (t *treeFollower) filter(offers []state.Offer, match func(state.Offer, state.OfferDecision) bool) []state.Offer {
	return statelog.Get(t.stateLog, func(st *state.State) []state.Offer {
		return slices.DeleteFunc(slices.Clone(offers), func(o state.Offer) bool { return !match(o, st.ClassifyOffer(o)) })
	})
}

// addOffers adds a replica for each of the peers' directories that should be followed, as `mirror add` would, and
// returns how many it added. It publishes the facts in one batch. If another writer appended to the stream first, it
// decides again on the remaining offers.
func (t *treeFollower) addOffers(ctx context.Context, offers []state.Offer) (added int, err error) {
	for {
		var facts []events.Fact
		var refused error
		done := func(stored int, err error) {
			added += stored
			refused = err
		}
		err := t.stateLog.CommitAll(ctx, func(st *state.State) (_ []bus.Batch, err error) {
			facts, err = trackingFacts(st, offers)
			return []bus.Batch{{Stream: events.StreamDirectories, Facts: facts, Done: done}}, err
		})
		if len(facts) == 0 || err != nil {
			return added, err
		}
		if refused != nil && !errors.Is(refused, bus.ErrOvertaken) {
			return added, refused
		}
	}
}

// trackingFacts returns a fact that adds a new replica for each offer (the peers' directories of one name) that this
// site should follow now.
func trackingFacts(st *state.State, offers []state.Offer) (facts []events.Fact, err error) {
	for _, o := range offers {
		v := st.ClassifyOffer(o)
		if !v.Add {
			continue
		}
		id, err := site.NewID()
		if err != nil {
			return nil, err
		}
		facts = append(facts, &events.DirectoryTracked{
			Directory: events.DirectoryID(id), Pool: o.Name.Pool, Path: o.Name.Path, History: v.History, At: statelog.Now(),
			DefaultMasters: st.DefaultMasters(o.Name.Pool), MirrorDefaults: st.MirrorDefaultsFor(o.Name, nil),
		})
	}
	return facts, nil
}

func (t *treeFollower) handlers() []rpc.Handler {
	return []rpc.Handler{
		api.MirrorFollow.Handle(t.mirrorFollow),
		api.MirrorUnfollow.Handle(t.mirrorUnfollow),
		api.MirrorAvailable.Handle(t.mirrorAvailable),
	}
}

// mirrorFollow handles the request to mirror everything that peers have at and below a path. It records the request,
// brings back the removed replicas there whose copies were kept, and at once adds replicas for the directories that
// already exist. The reply names the peers that did not answer (Silent), and counts the directories that could not be
// followed (Troubled).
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
	if err := t.restoreKept(ctx, at); err != nil {
		return api.Tree{}, err
	}

	firstRoundCtx, cancel := context.WithTimeout(ctx, t.timeouts.FirstRound)
	defer cancel()
	problems := t.followPool(firstRoundCtx, at.Pool).problems
	tree := t.describeTree(at)
	for key := range problems {
		switch {
		case key.site != "":
			tree.Silent = append(tree.Silent, key.site)
		case state.Within(key.DirectoryName, at):
			tree.Troubled++
		}
	}
	slices.Sort(tree.Silent)
	return tree, nil
}

// restoreKept brings back the replicas at and below a path that an operator has removed, but whose copies were kept.
// They become visible again and resume following.
func (t *treeFollower) restoreKept(ctx context.Context, at events.DirectoryName) error {
	allKept := statelog.Get(t.stateLog, func(st *state.State) []api.Directory { return st.KeptList(at.Pool, statelog.Now()) })
	for _, kept := range allKept {
		_, err := t.stateLog.Change(ctx, "restore replica "+kept.Name, events.StreamDirectories, func(st *state.State) (events.Fact, error) {
			if d := st.Directories[kept.ID]; d != nil && d.IsKept() && state.Within(d.Name, at) {
				return d.Keep(false, statelog.Now()), nil
			}
			return nil, nil
		})
		if err != nil {
			return err
		}
	}
	return nil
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
		_, enclosing := st.Trees.Containing(at)
		isBelow := func(root events.DirectoryName) bool { return state.Within(root, at) }
		if !enclosing.Followed && !slices.ContainsFunc(st.Trees.FollowedRoots(at.Pool), isBelow) {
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
	unclear := t.filter(offers, func(o state.Offer, v state.OfferDecision) bool { return v.NeedsHistory || o.Disputed() })
	t.remote.IdentifyOffers(surveyCtx, unclear)
	return statelog.Get(t.stateLog, func(st *state.State) api.Available { return st.Available(r.Pool, offers, listings) }), nil
}

// notFollowedError returns the error for a path at or below which no tree is followed.
func notFollowedError(at events.DirectoryName) error {
	return fault.New(fault.NotFound, "%s is not followed as a whole: `%s` lists the followed trees",
		api.TreeName(at), hints.Command("mirror", "available", at.Pool))
}
