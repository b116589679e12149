package compare

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"time"

	"tidemark/internal/base/wait"
	"tidemark/internal/host/repair"
	"tidemark/internal/store"
)

const (
	// A comparison with a peer that fails after it has begun is continued up to peerRetries times, peerRetryDelay apart.
	peerRetries    = 3
	peerRetryDelay = 2 * time.Second
)

// Finding is what the comparison with a peer has found so far.
type Finding struct {
	// Blocks differ, although neither copy fails its checksums. Where names the first of them.
	Blocks uint64       `json:"blocks,omitempty"`
	Where  string       `json:"where,omitempty"`
	Next   store.Cursor `json:"next,omitzero"` // the pages after it are still to be compared
}

// Add counts some blocks of an object as differing.
func (f *Finding) Add(s store.Showing, blocks store.BlockSet) {
	f.Blocks += uint64(blocks.Count())
	for from, to := range blocks.Runs() {
		f.Where = cmp.Or(f.Where, rangeText(s, from, to))
	}
}

// setFinding replaces the finding about a peer. Earlier results, which [Options].Progress may have kept, do not change.
func (r *Result) setFinding(peer string, f Finding) {
	all := map[string]Finding{}
	maps.Copy(all, r.Peers)
	all[peer] = f
	r.Peers = all
}

// comparePeer compares the blocks that are good here with a peer's. However many copies are on either side, a block
// that is good at both sites is overwritten only if the operator trusts the peer: copies are filled from each other, so
// their number proves nothing. A peer that does not answer is no error.
func (c *comparison) comparePeer(ctx context.Context, cfg Config, o Options, peer Other) error {
	var own error // of this site's side
	var finding Finding
	lagging := voter{timeouts: cfg.Timeouts}
	pair := Pair{Store: c.store, Other: peer.Remote, Incomplete: len(c.store.QuarantinedImages()) > 0}
	pair.Await = func(ctx context.Context, done func() bool) error {
		lagging.await(ctx, done)
		return ctx.Err()
	}
	pair.Found = func(ctx context.Context, d Difference) error {
		left, err := c.settleByTrust(d, peer.Short)
		finding.Add(d.Showing, left)
		if own = err; err == nil && left.Count() < d.Blocks.Count() {
			own = cfg.Repair(ctx)
		}
		return own
	}
	pair.Passed = func(ctx context.Context, next store.Cursor) error {
		finding.Next = next
		c.result.setFinding(peer.Short, finding)
		if pair.Incomplete {
			c.result.miss(peer.Name)
		}
		if o.Progress != nil {
			own = o.Progress(ctx, c.result.clone(), 0)
		}
		return own
	}

	for retries := 0; ; retries++ {
		finding = c.result.Peers[peer.Short]
		err := pair.Run(ctx, finding.Next)
		switch {
		case err == nil, errors.Is(err, repair.ErrNoCopy):
			return nil
		case own != nil, ctx.Err() != nil:
			return cmp.Or(own, ctx.Err())
		case finding.Next == store.Cursor{} || retries == peerRetries:
			if !errors.Is(err, repair.ErrReceiveOnly) {
				cfg.Log.Warn("a scrub cannot compare with another copy", "copy", peer.Name, "error", err)
			}
			c.result.miss(peer.Name)
			return nil
		}
		wait.Sleep(ctx, peerRetryDelay)
	}
}

// settleByTrust marks those blocks of a difference as bad for which the operator trusts the peer, so that they are
// repaired from there. It returns the others. A repair neither allocates a block nor frees one, so holes are among those.
func (c *comparison) settleByTrust(d Difference, peer string) (left store.BlockSet, _ error) {
	for block, sides := range d.Sides() {
		offset := d.Index*d.ObjectSize + block*store.BlockSize
		trusted := c.trust.Covers(d.Name, offset, store.BlockSize) && c.trust.Copy == peer
		done := false
		if trusted && sides[0].State == store.BlockGood && sides[1].State == store.BlockGood {
			var err error
			if done, err = d.watch.Outvote(d.Ours, block, sides[1].Sum); err != nil && !repair.IsGone(err) {
				return nil, err
			}
		}
		if done {
			c.result.Outvoted++
		} else {
			left.Add(block)
		}
	}
	return left, nil
}
