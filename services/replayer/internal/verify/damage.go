package verify

import (
	"tidemark/internal/feature/scrub/compare"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
)

// damagedSide returns which side has the damage in a difference between the replica and its source: the replica, the
// source, or both. It returns unknown if no block has a state that tells.
func damagedSide(d compare.Difference) api.DamagedSide {
	var replica, source bool
	for _, sides := range d.Sides() {
		here, there := states{sides[0].State, sides[1].State}.damaged()
		replica = replica || here
		source = source || there
	}
	switch {
	case replica && source:
		return api.DamagedBoth
	case replica:
		return api.DamagedReplica
	case source:
		return api.DamagedSource
	}
	return api.DamagedUnknown
}

// needing returns the blocks of a difference whose repair is r.
func needing(d compare.Difference, r remedy) (blocks store.BlockSet) {
	for block, sides := range d.Sides() {
		if (states{sides[0].State, sides[1].State}).remedy() == r {
			blocks.Add(block)
		}
	}
	return blocks
}

// states are those of a differing block, here and at the source.
type states struct{ local, source store.BlockState }

// damaged reports at which sides a differing block is damaged. A side whose block is bad (it fails its checksum or
// cannot be read) is damaged. If neither is bad, a side is damaged if its block is unproven (no checksum vouches for
// it) while the other side's block is good.
func (s states) damaged() (replica, source bool) {
	if s.local == store.BlockBad || s.source == store.BlockBad {
		return s.local == store.BlockBad, s.source == store.BlockBad
	}
	replica = s.local == store.BlockUnproven && s.source == store.BlockGood
	source = s.local == store.BlockGood && s.source == store.BlockUnproven
	return replica, source
}

// remedy is what a repair does about a differing block.
type remedy int

const (
	leave     remedy = iota
	overwrite        // this copy takes the source's block
	recognise        // this copy takes the source's block if that passes the checksum here
	offer            // the source is offered this copy's block
)

// remedy returns how to repair a block that differs between the replica and its source, given its state at each side. A
// block is good (it passes its checksum), bad (it fails), or unproven (no checksum vouches for it). A good block is
// never replaced by one that is not good. A bad block is replaced by an unproven one only after a further check; that
// is the remedy recognise.
func (s states) remedy() remedy {
	switch {
	case s.source == store.BlockBad:
		return offer // if it is bad here too, the source may still find a third copy
	case s.source != store.BlockUnproven:
		return overwrite
	case s.local == store.BlockGood:
		return leave
	case s.local == store.BlockBad:
		return recognise
	}
	return overwrite
}

// obstacle explains to the operator why a block still differs between the replica and its source after a repair was
// tried.
func (s states) obstacle() string {
	switch r := s.remedy(); {
	case r == leave:
		return "it is unproven at the source, and a replica may repair only what fails its checksum"
	case r == recognise:
		return "it is unproven at the source, and its data do not pass the checksum here"
	case r == offer && s.local == store.BlockBad:
		return "it is bad at both sides: only overwriting it helps"
	case r == offer:
		return "the source could not fetch it, and the data here do not pass the source's checksum"
	}
	return "it differs again after each repair"
}
