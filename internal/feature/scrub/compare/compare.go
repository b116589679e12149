package compare

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"tidemark/internal/host/repair"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
)

const (
	// batchBlocks is how many blocks end a batch. The object that reaches it may add as many again.
	batchBlocks = store.ObjectSizeMax / store.BlockSize
	// triesMax is how often a stage tries a block that entries keep changing.
	triesMax = 8
	// whereMax bounds the disputed ranges that a result names.
	whereMax = 8
)

// Config is what a comparison needs.
type Config struct {
	Store *store.Store
	Node  string // that has it
	// Site has all other copies of this site, dead or alive, and Peers all peers that may have a copy.
	Site, Peers []Other
	// Leads is set at the owner, which compares its copy with the peers' on behalf of the site.
	Leads bool
	// Repair repairs the store's known damage, as far as it can.
	Repair   func(ctx context.Context) error
	Timeouts Timeouts
	Log      *slog.Logger
}

// Timeouts are the time limits of a comparison.
type Timeouts struct {
	// Request bounds the requests to one copy for one batch, whose data it may have to read.
	Request time.Duration
	// Lag bounds the wait for a copy to reach the versions of another.
	Lag time.Duration
}

// DefaultTimeouts returns the timeouts of production.
func DefaultTimeouts() Timeouts { return Timeouts{Request: time.Minute, Lag: 5 * time.Second} }

// Options let a comparison be interrupted and continued.
type Options struct {
	// From is the last result that Progress got before this scrub was interrupted, or zero.
	From Result
	// Trust names the copy that wins where copies differ without a majority. It may be nil.
	Trust *api.ScrubTrust
	// Progress is called after each batch, with the bytes of data that were read here for it. It may block, and its error
	// ends the comparison. It may be nil.
	Progress func(ctx context.Context, sofar Result, bytesRead uint64) error
}

// Result counts the blocks of a comparison.
type Result struct {
	// Compared blocks have the votes of all copies that were asked. Skipped ones lack some, or changed all the time.
	Compared uint64 `json:"compared,omitempty"`
	Skipped  uint64 `json:"skipped,omitempty"`
	// Proven blocks were unproven, and are good now.
	Proven uint64 `json:"proven,omitempty"`
	// Outvoted blocks have become bad. From then on they count like other damage, and like other repairs.
	Outvoted uint64 `json:"outvoted,omitempty"`
	// Disputed blocks differ between copies without a majority. Where names the first of them.
	Disputed uint64   `json:"disputed,omitempty"`
	Where    []string `json:"where,omitempty"`

	// Peers has what the comparison with each peer has found, by [Other].Short.
	Peers map[string]Finding `json:"peers,omitempty"`

	// Missed names the copies whose votes some blocks lack, in order.
	Missed []string `json:"missed,omitempty"`

	Next store.Cursor `json:"next,omitzero"` // the objects after it are still to be compared
}

func (r Result) clone() Result {
	r.Where = slices.Clone(r.Where)
	r.Missed = slices.Clone(r.Missed)
	return r
}

// miss records that some blocks were not compared with a copy.
func (r *Result) miss(name string) {
	if i, known := slices.BinarySearch(r.Missed, name); !known {
		r.Missed = slices.Insert(slices.Clip(r.Missed), i, name)
	}
}

// comparison is one call of [Run].
type comparison struct {
	store  *store.Store
	self   string // its node
	stages []stage
	trust  *api.ScrubTrust
	leads  bool

	result    Result
	bytesRead uint64 // for the current batch
}

// stage is a way to ask for votes. See the package comment.
type stage struct {
	depth  store.Depth
	voters []*voter // those of the site first
	last   bool
}

// Run compares the blocks of a store with the directory's other copies, and repairs the blocks that those copies
// outvote. An unproven block, which has no confirmed checksum yet, is proven if the votes allow it, and otherwise gets
// a provisional checksum. The owner then compares its copy with each peer's. A copy that does not answer is no error.
func Run(ctx context.Context, c Config, o Options) (Result, error) {
	cmp := &comparison{store: c.Store, self: c.Node, stages: stagesOf(c), trust: o.Trust, leads: c.Leads, result: o.From}
	if len(c.Site) > 0 || c.Store.Integrity().Totals().UnprovenBytes > 0 {
		if err := cmp.vote(ctx, c, o); err != nil {
			return cmp.result, err
		}
	}
	for _, peer := range c.Peers {
		// The standbys take a trusted peer's blocks too, or they would outvote the owner afterwards.
		if c.Leads || (o.Trust != nil && o.Trust.Copy == peer.Short) {
			if err := cmp.comparePeer(ctx, c, o, peer); err != nil {
				return cmp.result, err
			}
		}
	}
	return cmp.result, nil
}

// vote lets the copies vote on each block, batch by batch.
func (c *comparison) vote(ctx context.Context, cfg Config, o Options) error {
	for {
		batch, next := c.nextBatch()
		if len(batch) == 0 {
			_, err := c.store.Checkpoint(ctx) // commits the proofs
			return err
		}

		c.result = c.result.clone() // o.Progress may have kept the previous result, which must not change
		outvotedBefore := c.result.Outvoted
		if err := c.compare(ctx, batch); err != nil {
			return err
		}
		if c.result.Outvoted > outvotedBefore {
			if err := cfg.Repair(ctx); err != nil {
				return err
			}
		}

		c.result.Next = next
		if o.Progress != nil {
			if err := o.Progress(ctx, c.result, c.bytesRead); err != nil {
				return err
			}
		}
	}
}

// stagesOf returns the stages of a comparison, each of which handles the blocks that the previous stage has left
// undecided. First the site's copies send their stored checksums. Then they read the blocks. Finally the peers read the
// blocks too. The second stage is left out if the site has no other copy, or if there are no peers, because it would
// then be empty or equal to the third.
func stagesOf(c Config) []stage {
	var all []*voter
	for i, other := range slices.Concat(c.Site, c.Peers) {
		all = append(all, &voter{Other: other, peer: i >= len(c.Site), store: c.Store, timeouts: c.Timeouts, log: c.Log})
	}
	site := all[:len(c.Site)]
	stages := []stage{{depth: store.ReadNothing, voters: site}}
	if len(site) > 0 && len(c.Peers) > 0 {
		stages = append(stages, stage{depth: store.ReadAll, voters: site})
	}
	return append(stages, stage{depth: store.ReadAll, voters: all, last: true})
}

// nextBatch returns the next stored objects to compare, identified in a way that all copies understand, and the cursor
// of the last object. The batch is empty when all objects are done.
func (c *comparison) nextBatch() (batch []store.Showing, last store.Cursor) {
	last = c.result.Next
	for blocks := 0; blocks < batchBlocks && len(batch) < repair.ObjectsMax; {
		next, ok := c.store.Integrity().Next(last)
		if !ok {
			break
		}
		names := c.store.Integrity().Names(next)
		for _, s := range names {
			blocks += s.Blocks.Count()
		}
		batch = merge(batch, names)
		last = next
	}
	return batch, last
}

// compare compares a batch of objects with the other copies. Each stage gets only the blocks that the previous, cheaper
// stage could not decide.
func (c *comparison) compare(ctx context.Context, batch []store.Showing) (err error) {
	c.bytesRead = 0
	// A batch can exceed ObjectsMax, because its last object adds an element for each image or snapshot that names it.
	for open := range slices.Chunk(batch, repair.ObjectsMax) {
		for _, s := range c.stages {
			if open, err = c.pass(ctx, s, open); err != nil {
				return err
			}
		}
	}
	return nil
}

// pass compares blocks with the copies of one stage, and returns the blocks that this stage cannot decide. A block that
// is written during the comparison is tried again, and counts as skipped after [triesMax] tries.
func (c *comparison) pass(ctx context.Context, s stage, blocks []store.Showing) (open []store.Showing, err error) {
	for try := 0; try < triesMax && len(blocks) > 0; try++ {
		r := round{comparison: c, stage: s}
		if err := r.run(ctx, blocks); err != nil {
			return nil, err
		}
		blocks = r.changed
		open = merge(open, r.open)
	}
	for _, b := range blocks { // these have changed during every try
		c.result.Skipped += uint64(b.Blocks.Count())
	}
	return open, nil
}

// merge adds the blocks of more to all, and returns the result. Blocks of an object that all already has are joined
// into that object's element.
func merge(all, more []store.Showing) []store.Showing {
	for _, m := range more {
		sameObject := func(s store.Showing) bool { return s.Layer == m.Layer && s.Index == m.Index }
		if i := slices.IndexFunc(all, sameObject); i >= 0 {
			all[i].Blocks = all[i].Blocks.Union(m.Blocks)
		} else {
			all = append(all, m)
		}
	}
	return all
}
