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
	"tidemark/internal/base/wait"
	"tidemark/internal/cluster/site"
	"tidemark/internal/stream/bus"
)

const (
	// treePollMin is the delay before peers are listed again after a change. While nothing changes, the delay doubles up
	// to treePollIdle.
	treeSoon = time.Second
	treeIdle = 5 * time.Second
	// The delay is at least treePollFactor times as long as the listing took, up to treePollMax.
	treeShare = 20
	treeRare  = 10 * time.Minute
	// treePoolsMax is how many pools are listed concurrently. An unreachable peer delays each of them.
	treePools = 8
)

// treeFollower follows whole trees. It records which trees are wanted, and adds the directories that peers have in
// them.
type treeFollower struct {
	ledger   *ledger
	asker    *asker
	log      *slog.Logger
	timeouts Timeouts
}

// run adds the peers' directories in followed trees until ctx ends. It reacts at once when the set of trees changes.
func (t *treeFollower) followTrees(ctx context.Context) {
	said := complaints{}
	delay := treeSoon
	for ctx.Err() == nil {
		wanted := look(t.ledger, (*State).wantedTrees)
		all := t.followPools(ctx, poolsOf(wanted))
		if ctx.Err() == nil {
			said.say(t.log, all.complaints)
		}
		delay = all.next(delay)
		if t.rest(ctx, delay, wanted) {
			delay = treeSoon
		}
	}
}

// awaitNextPoll waits for the delay or a change of the wanted trees, and reports whether they changed.
func (t *treeFollower) rest(ctx context.Context, delay time.Duration, wanted map[events.DirectoryName]Tree) (changed bool) {
	if len(wanted) > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, delay)
		defer cancel()
	}
	return t.ledger.await(ctx, func(state *State) bool { return !maps.Equal(state.wantedTrees(), wanted) }) == nil
}

func poolsOf(trees map[events.DirectoryName]Tree) []string {
	var pools []string
	for at := range trees {
		pools = append(pools, at.Pool)
	}
	slices.Sort(pools)
	return slices.Compact(pools)
}

// pollResult is the result of listing the peers of one or more pools.
type round struct {
	added      int
	took       time.Duration // the time of the slowest peer that replied, summed over the pools
	complaints complaints
}

func (t *treeFollower) followPools(ctx context.Context, pools []string) round {
	rounds := make([]round, len(pools))
	var g errgroup.Group
	g.SetLimit(treePools)
	for i, pool := range pools {
		g.Go(func() error {
			rounds[i] = t.followPool(ctx, pool)
			return nil
		})
	}
	_ = g.Wait() // none fails
	all := round{complaints: complaints{}}
	for _, r := range rounds {
		all.added += r.added
		all.took += r.took
		maps.Copy(all.complaints, r.complaints)
	}
	return all
}

// nextDelay returns the delay before the next poll.
func (r *round) next(before time.Duration) time.Duration {
	delay := wait.Delay(before, treeIdle, 1)
	if r.added > 0 {
		delay = treeSoon
	}
	return max(delay, min(treeShare*r.took, treeRare))
}

// problemKey identifies the subject of a problem: a directory, a peer's listing of a pool, or (without a path) the
// pool.
type about struct {
	events.DirectoryName
	site string
}

// treeProblems are the reasons why wanted directories are not followed.
type complaints map[about]string

// problemsLoggedMax is how many new problems of one poll are logged individually.
const saidMax = 20

// logNew logs the problems that are not in c yet, and then replaces c's contents with the current ones.
func (c complaints) say(log *slog.Logger, now complaints) {
	fresh := 0
	for of, why := range now {
		if _, said := c[of]; said {
			continue
		}
		switch fresh++; {
		case fresh > saidMax:
		case of.site != "":
			log.Warn("what a site has is not known: new directories of it are not followed", "site", of.site, "pool", of.Pool, "error", why)
		case of.Path == "":
			log.Warn("directories of peers are not followed yet, and tried again", "pool", of.Pool, "error", why)
		default:
			log.Warn("directory not followed, though it lies in a followed tree", "directory", of.String(), "reason", why)
		}
	}
	if fresh > saidMax {
		log.Warn("more directories are not followed, though they lie in followed trees: `tidemark mirror available` says why", "count", fresh-saidMax)
	}
	clear(c)
	maps.Copy(c, now)
}

// followPool adds the directories in followed trees that the pool's peers have and this site lacks.
func (t *treeFollower) followPool(ctx context.Context, pool string) round {
	r := round{complaints: complaints{}}
	answers := t.asker.survey(ctx, pool, false)
	for _, a := range answers {
		if a.err != nil {
			r.complaints[about{events.DirectoryName{Pool: pool}, a.peer.Site}] = a.err.Error()
			continue
		}
		r.took = max(r.took, a.took)
	}
	offers := offersOf(pool, answers)
	// Requesting histories one by one is slow and may time out. The shuffle lets other directories go first next time.
	asking, cancel := context.WithTimeout(ctx, t.timeouts.Survey)
	defer cancel()
	wanted := t.those(offers, missing)
	rand.Shuffle(len(wanted), func(i, j int) { wanted[i], wanted[j] = wanted[j], wanted[i] })
	for batch := range slices.Chunk(wanted, batchMax) {
		t.asker.identifyAll(asking, t.those(batch, unclear))
		added, err := t.addOffers(ctx, batch)
		r.added += added
		if err != nil {
			if ctx.Err() == nil {
				r.complaints[about{events.DirectoryName{Pool: pool}, ""}] = err.Error()
			}
			break
		}
	}
	t.ledger.read(func(state *State) {
		for _, o := range offers {
			if v := state.judge(o); v.troubled {
				r.complaints[about{o.name, ""}] = v.why
			}
		}
	})
	return r
}

// isMissing reports whether an offer may have to be followed. needsHistory reports whether its peers must first report
// their histories.
func missing(_ offer, v verdict) bool { return v.add || v.ask }
func unclear(_ offer, v verdict) bool { return v.ask }

// filter returns the offers that match in the current state.
func (t *treeFollower) those(offers []offer, hold func(offer, verdict) bool) []offer {
	return look(t.ledger, func(state *State) []offer {
		return slices.DeleteFunc(slices.Clone(offers), func(o offer) bool { return !hold(o, state.judge(o)) })
	})
}

// addOffers adds directories in one batch, each as `mirror add` would. It decides again if another writer was faster.
func (t *treeFollower) addOffers(ctx context.Context, offers []offer) (added int, err error) {
	for {
		var facts []events.Fact
		var refused error
		done := func(stored int, err error) { added, refused = added+stored, err }
		err := t.ledger.commitAll(ctx, func(state *State) (_ []bus.Batch, err error) {
			facts, err = tracking(state, offers)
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

// trackingFacts returns the facts that add the offers which should be followed.
func tracking(state *State, offers []offer) (facts []events.Fact, err error) {
	for _, o := range offers {
		v := state.judge(o)
		if !v.add {
			continue
		}
		id, err := site.NewID()
		if err != nil {
			return nil, err
		}
		facts = append(facts, &events.DirectoryTracked{
			Directory: events.DirectoryID(id), Pool: o.name.Pool, Path: o.name.Path, History: v.history, At: now(),
		})
	}
	return facts, nil
}
