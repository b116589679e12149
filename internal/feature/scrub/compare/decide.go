package compare

import (
	"slices"

	"tidemark/internal/base/lists"
	"tidemark/internal/store"
)

// vote is what one copy says about a block.
type vote struct {
	kind voteKind
	sum  store.Checksum // zero unless the vote is weak or good
	// bad is set if the vote is only a checksum, and repeats if it does not count: see markRepeats.
	bad, repeats bool
}

type voteKind uint8

const (
	missed voteKind = iota // it gave no account of this block, and may do so later
	blank                  // it has nothing to say
	weak                   // it has unproven bytes, or a checksum without its bytes
	good                   // its bytes match its checksum
)

// voteOf converts a copy's account of a block to a vote. A verified block or a hole is a good vote. A block that has a
// checksum but is unproven or damaged is a weak vote. Any other block is a blank vote.
func voteOf(b store.OfferedBlock) vote {
	switch {
	case b.State == store.BlockGood, b.State == store.BlockHole:
		return vote{kind: good, sum: b.Sum}
	case b.Sum.Valid():
		return vote{kind: weak, sum: b.Sum, bad: b.State == store.BlockBad}
	}
	return vote{kind: blank}
}

// outcome is what becomes of our block.
type outcome uint8

const (
	agreed    outcome = iota // it is good, and stays
	proven                   // it is unproven, other copies confirm it, and it becomes good
	unopposed                // likewise, although no independent copy confirms it
	outvoted                 // it is wrong, and is repaired
	disputed                 // the copies differ without a majority, and nothing changes
	waiting                  // it stays unproven until the missed copies have voted
)

// decide evaluates the copies' votes on one block. It returns what becomes of this copy's block, and the winning
// checksum. votes has one vote per copy, and the first is this copy's, which must be of a good or an unproven block.
//
// A good vote (bytes that match their checksum) beats any number of weak ones. If the votes of the strongest kind
// differ, the winner needs a majority of all copies. Copies that did not vote count towards the total, but votes that
// only repeat another copy's do not.
//
// A winner without a good vote must wait for any copy that has missed the vote. If none has, and the winner has fewer
// than two independent votes, it is only unopposed.
func decide(votes []vote) (outcome, store.Checksum) {
	best := slices.MaxFunc(votes, func(a, b vote) int { return int(a.kind) - int(b.kind) }) // a vote of the strongest kind
	winner, found := best.sum, true
	contradictsBest := func(v vote) bool { return v.kind == best.kind && v.sum != best.sum }
	if slices.ContainsFunc(votes, contradictsBest) {
		winner, found = majority(votes, best.kind)
	}
	switch {
	case !found:
		return disputed, 0
	case best.kind != good && slices.Contains(votes, vote{kind: missed}):
		return waiting, 0
	case best.kind != good && count(votes, winner) < 2:
		return unopposed, winner
	}
	return against(votes[0], winner), winner
}

// against returns what becomes of this copy's block, whose vote is ours, once the checksum winner has won the vote. The
// block is outvoted if it differs. Otherwise it stays good, or becomes proven if it was unproven.
func against(ours vote, winner store.Checksum) outcome {
	switch {
	case winner != ours.sum:
		return outvoted
	case ours.kind == good:
		return agreed
	}
	return proven
}

// count returns how many votes count for a checksum.
func count(votes []vote, sum store.Checksum) int {
	return lists.Count(votes, func(v vote) bool { return v.kind >= weak && v.sum == sum && !v.repeats })
}

// majority returns the checksum that more than half of the copies have voted for, provided that at least one of those
// votes has the given kind. Votes that only repeat another copy's are left out of both the count and the total.
func majority(votes []vote, kind voteKind) (sum store.Checksum, found bool) {
	all := lists.Count(votes, func(v vote) bool { return !v.repeats })
	for _, candidate := range votes {
		if candidate.kind == kind && 2*count(votes, candidate.sum) > all {
			return candidate.sum, true
		}
	}
	return 0, false
}
