package compare

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"tidemark/internal/base/fault"
	"tidemark/internal/store"
)

// round asks the copies of a stage once, and acts on their votes.
type round struct {
	*comparison
	stage   stage
	watch   *store.Watch
	answers []answer // of the voters that have a copy

	changed []store.Showing // to be tried again
	open    []store.Showing // left to the next stage
}

func (r *round) run(ctx context.Context, blocks []store.Showing) error {
	r.watch = r.store.Watch(blocks)
	defer r.watch.Stop()
	var wanted []store.Showing
	var ours []store.Offer
	for _, s := range blocks {
		offer, err := r.store.Integrity().Offer(s.Layer, s.Index, s.Blocks, store.OfferOptions{Depth: r.stage.depth, Protect: true})
		switch {
		case isGone(err):
			r.result.Skipped += uint64(s.Blocks.Count())
			continue
		case err != nil:
			return err
		case r.stage.depth != store.ReadNothing:
			r.bytesRead += uint64(s.Blocks.Count()) * store.BlockSize
		}
		s.Version = offer.Version
		wanted = append(wanted, s)
		ours = append(ours, offer)
	}
	if len(wanted) > 0 {
		r.ask(ctx, wanted)
	}
	if err := ctx.Err(); err != nil { // it would look as if no copy had answered
		return err
	}
	for i, s := range wanted {
		if err := r.settle(s, ours[i]); err != nil && !isGone(err) {
			return err
		}
	}
	return nil
}

// isGone reports whether an error means that blocks were removed or cut off since they were named.
func isGone(err error) bool {
	return errors.Is(err, store.ErrNotFound) || (err != nil && fault.CodeOf(err) == fault.Usage)
}

// ask asks all voters at once.
func (r *round) ask(ctx context.Context, wanted []store.Showing) {
	r.answers = make([]answer, len(r.stage.voters))
	var asking sync.WaitGroup
	for i, v := range r.stage.voters {
		asking.Go(func() { r.answers[i] = v.ask(ctx, r.stage.depth, wanted) })
	}
	asking.Wait()
	r.answers = slices.DeleteFunc(r.answers, answer.hasNoCopy)
}

// settle decides about the blocks of one object.
func (r *round) settle(s store.Showing, ours store.Offer) error {
	var right, differing, open store.BlockSet
	changed := r.watch.Changed(ours)
	table := r.votesOn(ours)
	read := r.stage.depth != store.ReadNothing
	for b := range ours.All() {
		votes := table.of(b.Block)
		switch {
		case b.State == store.BlockUnproven && !read: // also if it keeps changing, because reading it gives it a checksum
			open.Add(b.Block)
			continue
		case changed.Has(b.Block):
			continue
		case b.State == store.BlockBad, b.State == store.BlockHole: // left to the repair, or discarded since it was named
			r.result.Skipped++
			continue
		}
		missing := r.missedIn(votes)
		switch outcome, sum := r.decide(s, b.Block, votes, table.voices); {
		case outcome == agreed, outcome == waiting:
		case !read, !r.stage.last && (outcome == disputed || outcome == unopposed):
			open.Add(b.Block)
			continue
		case outcome == disputed:
			differing.Add(b.Block)
		case outcome == outvoted:
			switch done, err := r.watch.Outvote(ours, b.Block, sum); {
			case err != nil:
				return err
			case !done:
				changed.Add(b.Block)
				continue
			}
			r.result.Outvoted++
		default:
			right.Add(b.Block)
		}
		r.count(missing)
	}
	r.changed, r.open = appendBlocks(r.changed, s, changed.Except(open)), appendBlocks(r.open, s, open)
	r.report(s, differing, table)
	return r.prove(ours, right)
}

// decide returns the outcome for a block of an object, and the checksum that wins.
func (r *round) decide(s store.Showing, block uint64, votes []vote, voices []voice) (outcome, store.Checksum) {
	markRepeats(votes, voices)
	switch outcome, sum := decide(votes); {
	case !r.stage.last:
		return outcome, sum
	case outcome == unopposed && awaitsSource(votes, voices):
		return waiting, 0
	case outcome == disputed && r.trust.Covers(s.Name, s.Index*s.ObjectSize+block*store.BlockSize, store.BlockSize):
		i := slices.IndexFunc(voices, func(v voice) bool { return v.name == r.trust.Copy })
		if i >= 0 && votes[i].kind >= weak && !votes[i].bad {
			return against(votes[0], votes[i].sum), votes[i].sum
		}
		return disputed, 0
	default:
		return outcome, sum
	}
}

func appendBlocks(all []store.Showing, s store.Showing, blocks store.BlockSet) []store.Showing {
	if s.Blocks = blocks; blocks.Count() == 0 {
		return all
	}
	return append(all, s)
}

// voteTable has the votes on each block of an object: ours, and then one for each answer.
type voteTable struct {
	voices []voice
	votes  []vote
}

func (t voteTable) of(block uint64) []vote { return t.votes[int(block)*len(t.voices):][:len(t.voices)] }

// sides names the copies that agree on a block, like " (n1, n3 against n2)". It returns "" if no two do.
func (t voteTable) sides(block uint64) string {
	bySum := map[store.Checksum][]string{}
	shared := false
	for i, v := range t.of(block) {
		if v.kind >= weak {
			shared, bySum[v.sum] = shared || bySum[v.sum] != nil, append(bySum[v.sum], t.voices[i].name)
		}
	}
	if !shared {
		return ""
	}
	var sides []string
	for _, names := range bySum {
		sides = append(sides, strings.Join(slices.Sorted(slices.Values(names)), ", "))
	}
	slices.Sort(sides)
	return " (" + strings.Join(sides, " against ") + ")"
}

// votesOn returns the votes on the blocks of our offer.
func (r *round) votesOn(ours store.Offer) voteTable {
	t := voteTable{voices: make([]voice, 1+len(r.answers)), votes: make([]vote, 64*len(ours.Blocks)*(1+len(r.answers)))}
	t.voices[0] = voice{name: r.self, origin: ours.Origin}
	for b := range ours.All() {
		t.of(b.Block)[0] = voteOf(b)
	}
	for i, a := range r.answers {
		theirs := a.offers[place{ours.Layer, ours.Index}]
		t.voices[1+i] = voice{name: a.from.Short, peer: a.from.peer, origin: theirs.Origin}
		if theirs.dropped {
			for block := range ours.Blocks.All() {
				t.of(block)[1+i].kind = blank
			}
		}
		for b := range theirs.All() {
			if !ours.Blocks.Has(b.Block) {
				continue
			}
			votes := t.of(b.Block)
			if b.State == store.BlockBad && b.Sum.Fits(votes[0].sum) { // its checksum may be provisional
				b.Sum = votes[0].sum
			}
			// After a loss of journal entries, a good block that differs may be a lost write that only this copy has.
			if ours.Version > a.after || votes[0].kind != good || votes[0].sum == b.Sum {
				votes[1+i] = voteOf(b)
			}
		}
	}
	return t
}

// missedIn returns the names of the copies that have not voted.
func (r *round) missedIn(votes []vote) (names []string) {
	for i, a := range r.answers {
		if votes[1+i].kind == missed {
			names = append(names, a.from.Name)
		}
	}
	return names
}

// count counts a block that is settled without the votes of some copies.
func (r *round) count(missing []string) {
	if len(missing) == 0 {
		r.result.Compared++
		return
	}
	r.result.Skipped++
	for _, name := range missing {
		if i, known := slices.BinarySearch(r.result.Missed, name); !known {
			r.result.Missed = slices.Insert(r.result.Missed, i, name)
		}
	}
}

// report records disputed blocks.
func (r *round) report(s store.Showing, blocks store.BlockSet, table voteTable) {
	r.result.Disputed += uint64(blocks.Count())
	for from, to := range blocks.Runs() {
		if base := s.Index * s.ObjectSize; len(r.result.Where) < whereMax {
			where := fmt.Sprintf("%s bytes %d-%d%s", s.Name, base+from*store.BlockSize, base+to*store.BlockSize-1, table.sides(from))
			r.result.Where = append(r.result.Where, where)
		}
	}
}

func (r *round) prove(ours store.Offer, blocks store.BlockSet) error {
	if blocks.Count() == 0 {
		return nil
	}
	count, err := r.store.Integrity().Prove(ours.Only(blocks))
	r.result.Proven += count
	return err
}
