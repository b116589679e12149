package repair

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/wait"
	"tidemark/internal/store"
	"tidemark/internal/store/lineage"
)

const (
	// askInterval is the pause before a copy that lags or does not answer is asked again.
	askInterval = 100 * time.Millisecond
	// reachTimeout is how long this copy may take to reach the version of a source for which it has waited in vain before.
	reachTimeout = 250 * time.Millisecond
)

// Why a source that answers has not helped.
var (
	errNoGoodBlock = errors.New("it has no good copy of the blocks either")
	errUnproven    = errors.New("its blocks are unproven")
	errLagging     = errors.New("it does not have the blocks in the same version yet")
	errNoOtherCopy = errors.New("there is no other copy")
)

// attempt is one attempt to repair a batch of blocks. The package comment lists its steps.
type attempt struct {
	*shared
	damage []store.Damage
	// unproven allows unproven blocks of any source in place of unreadable ones that have no checksum.
	unproven bool

	left     []store.Damage    // whose right bytes are not here yet
	lagging  map[string]answer // the last answers that were too old, by source
	outcomes map[string]error  // why each source has not helped

	done chan struct{} // closed when why is set
	why  error         // why blocks are left, or nil
}

// answer is what a source has offered.
type answer struct {
	source *Source
	names  []store.Showing // under which the blocks were requested
	offers []store.Offer
	err    error
}

// run tries to repair the attempt's batch of damaged blocks from the other copies. If blocks stay damaged, it sets
// a.why to the reason.
func (a *attempt) run(ctx context.Context) {
	a.left = a.in.Remaining(a.damage)
	a.lagging = map[string]answer{}
	a.outcomes = map[string]error{}
	found := a.left
	a.askOthers(ctx)
	if ctx.Err() != nil {
		a.why = ctx.Err()
		return
	}

	// The last resorts are the copies that still lag, and another read from this disk.
	for _, name := range slices.Sorted(maps.Keys(a.lagging)) {
		a.take(ctx, a.lagging[name], store.Trust{LastResort: true})
	}
	for _, d := range a.left {
		_, _ = a.in.Recheck(d.Layer, d.Index, d.Blocks) // after an error the damage stays known
	}

	remaining := a.in.Remaining(found)
	if len(remaining) > 0 {
		a.why = explain(a.outcomes)
	}
	a.Tally.cured(without(found, remaining), time.Now())
}

// askOthers asks the other copies for the damaged blocks: first the copies at this site, then the peers and, for a
// clone, the copies of the directory that it was cloned from. Copies that lag or do not answer are asked again for
// Timeouts.Wait. One more round follows after that time, because a slow copy may have used up the time while another
// copy caught up.
func (a *attempt) askOthers(ctx context.Context) {
	site := a.Others.Site()
	peers := a.Others.Peers()
	for _, s := range peers {
		defer s.Close()
	}
	askParent := sync.OnceFunc(func() { a.askParent(ctx) })

	for began := time.Now(); ; {
		waited := time.Since(began)
		// ask returns the copies that are worth asking again.
		site = a.ask(ctx, site)
		// A lagging standby may catch up sooner than a peer answers, so it gets a quarter of the wait first.
		awaitsStandby := len(site) > 0 && len(a.lagging) > 0 && waited <= a.Timeouts.Wait/4
		if !awaitsStandby {
			peers = a.ask(ctx, peers)
		}
		// Ask the parent of a clone as soon as no copy lags, even if some have not answered. The other copies of a new
		// clone answer only once they are filled.
		if len(a.lagging) == 0 {
			askParent()
		}
		if a.finished() || len(site)+len(peers) == 0 || waited >= a.Timeouts.Wait {
			return
		}
		if !wait.Sleep(ctx, askInterval) {
			return
		}
	}
}

// finished updates left, and reports whether it is empty.
func (a *attempt) finished() bool {
	a.left = a.in.Remaining(a.left)
	return len(a.left) == 0
}

// explain returns one error that says, for each other copy that was asked, why it did not repair the blocks. outcomes
// has those reasons by the source's name. Sources that have no copy are left out.
func explain(outcomes map[string]error) error {
	var all []string
	for _, name := range slices.Sorted(maps.Keys(outcomes)) {
		if !errors.Is(outcomes[name], ErrNoCopy) {
			all = append(all, name+": "+outcomes[name].Error())
		}
	}
	if len(all) == 0 {
		return errNoOtherCopy
	}
	return errors.New(strings.Join(all, "; "))
}

// ask requests the blocks that are still damaged from some other copies at once, and repairs what it can with their
// answers. It returns the copies that are worth asking again, because they lag or may soon answer.
func (a *attempt) ask(ctx context.Context, sources []*Source) (again []*Source) {
	if len(sources) == 0 || a.finished() {
		return nil
	}
	// Other copies know a block only by a referenced layer that shows it.
	showings := lists.Map(a.left, a.in.ShownBy)
	fetch := func(ctx context.Context, s *Source) answer { return a.fetch(ctx, s, showings) }

	// First take the bytes that match our checksums, as the answers arrive.
	var answered []answer
	for got := range askAll(ctx, sources, fetch) {
		name := got.source.Name
		if got.err != nil {
			a.outcomes[name] = got.err
			if isSilence(got.err) && !a.silent.exceeds(name, a.Timeouts.Wait, time.Now()) {
				again = append(again, got.source)
			}
			continue
		}
		a.outcomes[name] = errNoGoodBlock
		if slices.ContainsFunc(got.offers, func(o store.Offer) bool { return slices.Contains(o.States, store.BlockUnproven) }) {
			a.outcomes[name] = errUnproven
		}
		a.take(ctx, got, store.Trust{})
		if a.finished() {
			a.lags.observe(name, nil, time.Time{}, time.Time{}) // the source no longer counts as lagging
			return nil
		}
		answered = append(answered, got)
	}

	// A block whose checksum is lost here cannot be matched. For such a block, take a source's good block if the
	// object has the same version in both copies.
	for _, got := range answered {
		if !a.finished() && a.takeByVersion(ctx, got) {
			again = append(again, got.source)
		}
	}
	return again
}

// isSilence reports whether a source that fails with err may soon answer.
func isSilence(err error) bool {
	return errors.Is(err, ErrNoAnswer) || fault.CodeOf(err) == fault.NotReady
}

// bound returns the context for the requests to one source.
func (a *attempt) bound(ctx context.Context, s *Source) (context.Context, context.CancelFunc) {
	if s.Peer != nil {
		return context.WithTimeout(ctx, a.Timeouts.Peer)
	}
	return context.WithTimeout(ctx, a.Timeouts.Site)
}

// fetch requests damaged blocks from another copy, and records whether that copy has answered. showings lists, for each
// damaged object, the referenced layers that show it.
//
// A copy that has not answered for Timeouts.Wait is left alone for a while after each further failure, so that it does
// not delay every repair. During that time, fetch returns the copy's last error without asking.
func (a *attempt) fetch(ctx context.Context, s *Source, showings [][]store.Showing) answer {
	began := time.Now()
	if err := a.silent.skip(s.Name, a.Timeouts.Wait, began); err != nil {
		return answer{source: s, err: err}
	}
	bounded, cancel := a.bound(ctx, s)
	defer cancel()
	got := fetchByNames(bounded, s, showings)
	switch {
	case ctx.Err() != nil: // another source was faster
	case got.err != nil && isSilence(got.err):
		a.silent.observe(s.Name, got.err, began, time.Now())
	default:
		a.silent.observe(s.Name, nil, began, time.Now())
	}
	return got
}

// fetchByNames requests damaged blocks from another copy. A request names a block by a referenced layer that shows it,
// and showings lists these layers for each damaged object, oldest first.
//
// The first request uses the oldest layer, which a copy that lags is most likely to have. A copy that is ahead may have
// removed that layer's snapshot, so a second request uses the newest image or snapshot.
func fetchByNames(ctx context.Context, s *Source, showings [][]store.Showing) answer {
	got := answer{source: s}
	for _, shown := range showings {
		got.names = nameOnce(got.names, shown)
	}
	if got.offers, got.err = s.Offers(ctx, store.ReadData, got.names...); got.err != nil {
		return got
	}

	// Some objects may be missing from the reply. Request them again, by other layers.
	unknown := slices.DeleteFunc(slices.Clone(got.names), func(n store.Showing) bool {
		return slices.ContainsFunc(got.offers, func(o store.Offer) bool { return answers(o, n) })
	})
	var others []store.Showing
	for _, shown := range showings {
		rest := slices.DeleteFunc(slices.Clone(shown), func(n store.Showing) bool {
			return slices.ContainsFunc(unknown, func(u store.Showing) bool { return u.Layer == n.Layer && u.Index == n.Index })
		})
		if len(rest) < len(shown) {
			// A layer without a view belongs to no image or snapshot.
			rest = slices.DeleteFunc(rest, func(n store.Showing) bool { return n.View == store.View{} })
			slices.Reverse(rest)
			others = nameOnce(others, rest)
		}
	}
	if len(others) > 0 {
		// An error is ignored, so that the offers from the first request can still be used.
		more, _ := s.Offers(ctx, store.ReadData, others...)
		got.names = append(got.names, others...)
		got.offers = append(got.offers, more...)
	}
	return got
}

// takeByVersion repairs blocks from another copy's answer where the object has the same version in both copies, which
// needs no checksum here. It reports whether the other copy is worth asking again, because one of the two copies lags
// and has not yet done so for too long.
func (a *attempt) takeByVersion(ctx context.Context, got answer) (again bool) {
	s := got.source
	began := time.Now()
	// An unproven block has no checksum that confirms it. A standby accepts such blocks from its owner, because it
	// would also get them if it were rebuilt.
	trust := store.Trust{Unproven: a.unproven || s.isOwner()}
	bounded, cancel := a.bound(ctx, s)
	defer cancel()
	if theirs, err := s.History(bounded, a.history()); err == nil {
		trust.Exact = func() (after, upTo events.Position) { return lineage.ExactVersions(a.history(), theirs) }
	}

	// If the source is ahead, this copy gets a limited time to reach the source's version.
	limit := a.Timeouts.Wait
	if a.lags.exceeds(s.Name, limit, began) {
		limit = reachTimeout
	}
	reaching, stop := context.WithTimeout(ctx, limit)
	defer stop()

	var cause error
	delete(a.lagging, s.Name)
	lags := a.take(reaching, got, trust)
	if lags {
		cause = errLagging
		a.outcomes[s.Name] = errLagging
		a.lagging[s.Name] = got
	}
	a.lags.observe(s.Name, cause, began, time.Now())
	return lags && !a.lags.exceeds(s.Name, a.Timeouts.Wait, time.Now())
}

func (a *attempt) history() lineage.History {
	id, tags, end := a.Store.History()
	return lineage.History{ID: id, Tags: tags, End: end}
}

// take passes the offers in another copy's answer to the store, which repairs blocks with them. The parameter trust
// says which offered blocks the store may accept. take records the repairs. lags is true if some block was not taken
// because its object has different versions in the two copies.
func (a *attempt) take(ctx context.Context, got answer, trust store.Trust) (lags bool) {
	for _, offer := range got.offers {
		i := slices.IndexFunc(got.names, func(n store.Showing) bool { return answers(offer, n) })
		if i < 0 {
			continue
		}
		result, err := a.in.Repair(ctx, trust, offer)
		if err != nil {
			a.outcomes[got.source.Name] = err
		}
		if errors.Is(err, store.ErrRepairWrite) {
			a.left = a.in.Unreadable(a.left) // blocks that could not be written are served from memory, so stop asking for them
			a.Tally.writeFailed(err, time.Now())
		}
		name := got.names[i]
		offered := offer.Blocks.Except(blocksIn(offer, store.BlockBad))
		offset, length := span(name.Index, name.ObjectSize, offered)
		a.Record(Repaired{Image: name.Name, Offset: offset, Length: length, Blocks: result.Blocks, Source: got.source.Name})
		lags = lags || result.Lagging+result.Ahead > 0
	}
	return lags
}
