package compare

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/wait"
	"tidemark/internal/host/repair"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/internal/store/lineage"
)

const (
	// A copy that lags is asked again after lagDelayMin at first, and after lagDelayMax at last.
	lagDelayMin = 5 * time.Millisecond
	lagDelayMax = 200 * time.Millisecond
	// restFactor bounds what a copy that hangs or lags costs: after a wait in vain, the copy is not waited for during
	// restFactor times as long.
	restFactor = 10
	// slowFailure is how long a failed request must take to count as such a wait.
	slowFailure = time.Second
)

// Copy is another copy of the directory. See [repair.Source] for its methods.
type Copy interface {
	Offers(ctx context.Context, depth store.Depth, wanted ...store.Showing) ([]store.Offer, error)
	Exact(ctx context.Context, ours lineage.History) (after, upTo events.Position, err error)
}

// Other is a copy with its names, which are the same in every scrub.
type Other struct {
	Name  string // "node n2" or "site west"
	Short string // see [repair.Source.Short]
	Copy
	Remote Remote // only a peer needs it
}

// Others returns sources as the other copies of a comparison. timeout bounds each request of a [Pair].
func Others(sources []*repair.Source, timeout time.Duration) []Other {
	return lists.Map(sources, func(s *repair.Source) Other {
		remote := s.Remote()
		remote.To = api.TargetFunc(func(ctx context.Context, call api.Call) error {
			ctx, cancel := context.WithTimeout(ctx, timeout)
			defer cancel()
			return s.Send(ctx, call)
		})
		return Other{Name: s.Name, Short: s.Short(), Copy: s, Remote: remote}
	})
}

// place names an object between copies.
type place struct {
	layer store.LayerID
	index uint64
}

// voter asks one other copy.
type voter struct {
	Other
	peer     bool
	store    *store.Store
	timeouts Timeouts
	log      *slog.Logger

	failure   error     // of the last request
	askAgain  time.Time // after a slow failure
	waitAgain time.Time // after one of the two copies has lagged for too long
}

// answer is what a copy has said about a batch.
type answer struct {
	from   *voter
	err    error             // why it has said nothing
	offers map[place]account // at versions that this copy has had since it read its own
	after  events.Position   // see [lineage.ExactVersions]
}

// account is another copy's offer.
type account struct {
	store.Offer
	// needs is how far this copy must have followed the same history to have had the offer's version. A version alone
	// does not tell: the entries of a client's replay have earlier positions as theirs.
	needs events.Position
	// dropped is set instead of an offer if the copy has nothing to say, because it does not retain the layer.
	dropped bool
}

// hasNoCopy reports whether the answer is that of a peer that does not mirror the directory.
func (a answer) hasNoCopy() bool { return errors.Is(a.err, repair.ErrNoCopy) }

// ask fetches the other copy's offers for the wanted blocks. wanted has the versions that this copy has of them. A
// failure is returned in the answer. After a slow failure, ask repeats that failure for a while without asking, so that
// a hung copy does not slow down the whole scrub. A peer that has no copy is not asked again.
func (v *voter) ask(ctx context.Context, depth store.Depth, wanted []store.Showing) answer {
	began := time.Now()
	if v.failure != nil && (began.Before(v.askAgain) || errors.Is(v.failure, repair.ErrNoCopy)) {
		return answer{from: v, err: v.failure}
	}
	ctx, cancel := context.WithTimeout(ctx, v.timeouts.Request)
	defer cancel()
	a := answer{from: v, offers: map[place]account{}}
	failedBefore := v.failure != nil
	v.failure = v.collect(ctx, depth, wanted, &a)
	if v.failure != nil {
		if !failedBefore && !errors.Is(v.failure, repair.ErrNoCopy) && !errors.Is(ctx.Err(), context.Canceled) {
			v.log.Warn("a scrub cannot compare with another copy", "copy", v.Name, "error", v.failure)
		}
		if took := time.Since(began); took >= slowFailure {
			v.askAgain = time.Now().Add(restFactor * took)
		}
		return answer{from: v, err: v.failure}
	}
	return a
}

// collect fills a with those offers of the other copy that can be compared with this copy's. The two copies may be at
// different positions of the journal, so it waits a limited time for the one that lags.
func (v *voter) collect(ctx context.Context, depth store.Depth, wanted []store.Showing, a *answer) (err error) {
	// Wait until the other copy has reached our versions.
	v.await(ctx, func() bool {
		wanted, err = v.fetch(ctx, depth, wanted, a)
		return err != nil || len(wanted) == 0
	})
	if err != nil {
		return err
	}

	// Wait until this copy has reached the versions of the other.
	var newest, upTo events.Position
	for _, o := range a.offers {
		newest = max(newest, o.needs)
	}
	v.await(ctx, func() bool { return v.store.Applied().Position >= newest })

	// Equal versions prove equal content only between the positions a.after and upTo, where the histories' common part
	// ends. Drop the offers beyond that end.
	id, tags, end := v.store.History()
	if a.after, upTo, err = v.Exact(ctx, lineage.History{ID: id, Tags: tags, End: end}); err != nil {
		return err
	}
	for at, o := range a.offers {
		if o.needs > upTo {
			delete(a.offers, at)
		}
	}
	return nil
}

// fetch asks the other copy for the wanted objects, and adds to a each offer that has the wanted version or a later
// one. It returns the objects that the other copy has not caught up on yet, to be asked for again. Objects that only
// the trash or a restore point holds are never waited for, because a copy may drop those on its own.
func (v *voter) fetch(ctx context.Context, depth store.Depth, wanted []store.Showing, a *answer) (lagging []store.Showing, err error) {
	offers, err := v.Offers(ctx, depth, wanted...)
	for _, w := range wanted {
		i := slices.IndexFunc(offers, func(o store.Offer) bool { return o.Layer == w.Layer && o.Index == w.Index && o.Owner == w.Owner })
		offered := i >= 0
		at := place{w.Layer, w.Index}
		switch {
		case offered && offers[i].Version == w.Version:
			a.offers[at] = account{Offer: offers[i], needs: w.Version}
		case offered && offers[i].Version > w.Version:
			a.offers[at] = account{Offer: offers[i], needs: max(offers[i].Version, offers[i].AtMost)}
		case w.View != store.View{}: // an image or a snapshot shows the object
			lagging = append(lagging, w)
		case !offered:
			a.offers[at] = account{dropped: true}
		}
	}
	return lagging, err
}

// await polls done until it returns true, for at most the timeout for a lagging copy. After a wait that has timed out,
// await only calls done once for a while, so that a copy which stays far back does not slow down every batch.
func (v *voter) await(ctx context.Context, done func() bool) {
	if done() || time.Now().Before(v.waitAgain) {
		return
	}
	deadline := time.Now().Add(v.timeouts.Lag)
	delay := wait.Backoff{First: lagDelayMin, Max: lagDelayMax}
	for time.Now().Before(deadline) {
		if !wait.Sleep(ctx, delay.Next()) || done() {
			return
		}
	}
	v.waitAgain = time.Now().Add(restFactor * v.timeouts.Lag)
}
