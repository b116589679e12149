package store

import (
	"math"
	"slices"

	"tidemark/events"
)

// imagesPerLoss is the size of the range of images' numbers that each loss in a history opens.
const imagesPerLoss = 1 << 20

// mayHaveLost reports whether a claim may continue without entries that were acknowledged before it.
func mayHaveLost(t events.TagClaimed) bool {
	return t.Reason == events.TagForced || t.Reason == events.TagLost
}

// LossAfter returns the first claim after a position that may have lost entries. tags are those of the history.
func LossAfter(tags []events.TagClaimed, at events.Position) (claim events.TagClaimed, found bool) {
	for _, t := range slices.Backward(tags) {
		if t.Tag <= at.Tag() {
			break
		}
		if mayHaveLost(t) {
			claim, found = t, true
		}
	}
	return claim, found
}

// firstImageID returns the lowest number for a new image in a history with these tags. An image's UUID derives from its
// number, and lost entries may have used the next numbers. So each loss opens a new range. The chain of its claim
// chooses the start, because two sites may be promoted from the same state.
func firstImageID(tags []events.TagClaimed) events.ImageID {
	var losses, first uint64
	for _, t := range tags {
		if mayHaveLost(t) && losses < math.MaxUint32/imagesPerLoss {
			losses++
			first = losses*imagesPerLoss + uint64(t.Mark.Chain)%(imagesPerLoss/2)
		}
	}
	return events.ImageID(first)
}
