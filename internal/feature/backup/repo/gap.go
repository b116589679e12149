package repo

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"tidemark/events"
)

// gapAfter checks whether a lost segment (an upload of changes) keeps a continuous backup from offering a better moment
// to restore than b. A moment is better if it is later than b, and the function reaches returns true for its time. The
// time of a missing segment is unknown, so the time of the segment before it is tested instead.
//
// cause describes the loss, and is empty if no better moment can exist. later is the ID of the last better moment, if
// one is listed.
func gapAfter(b Backup, trees []*Tree, reaches func(events.Instant) bool) (cause, later string) {
	var last events.Position
	for _, t := range trees {
		_, cutOff := t.split()
		for _, s := range cutOff {
			if t.base.History != b.History || s.position <= b.Position {
				continue
			}
			_, hasParent := t.parentOf(s)
			switch {
			case reaches(s.time) && s.position >= last:
				cause = t.Gap().Error()
				later = s.id()
				last = s.position
			case cause == "" && !hasParent && reaches(t.before(s).time):
				cause = t.Gap().Error()
			}
		}
	}
	return cause, later
}

// before returns the segment (an upload of changes) on which s builds: its parent or, if the parent is missing, its
// nearest listed ancestor. Only the missing parent named its own parent, so the ancestor is inferred from numbers and
// positions. Of two candidates with the same number, the one at the later position wins, because it is a second attempt
// or comes from a newer primary.
func (t *Tree) before(s segment) segment {
	if parent, ok := t.parentOf(s); ok {
		return parent
	}
	nearest := t.segments[0]
	for _, other := range t.segments {
		mayBeAncestor := other.number+1 < s.number && other.position <= s.position
		isNearer := other.number > nearest.number || other.position > nearest.position
		if mayBeAncestor && isNearer {
			nearest = other
		}
	}
	return nearest
}

// GetToSalvage is [Repository.Get], but passes over the segments whose indexes are lost; see [Backup].Skipped.
func (r *Repository) GetToSalvage(ctx context.Context, id string) (Backup, error) {
	return r.getWith(ctx, id, (*Tree).openAcrossGaps)
}

// openAcrossGaps returns a readable backup of the moment at the given segment (an upload of changes), for a salvage. It
// applies that segment and its ancestors to their base, oldest first. It skips each segment that is missing or whose
// index is unreadable, and the result's Skipped field says which writes are lost that way.
func (t *Tree) openAcrossGaps(ctx context.Context, last segment) (Backup, error) {
	var path []segment
	for s := last; s.number > 0; s = t.before(s) {
		path = append(path, s)
	}
	slices.Reverse(path)

	a := t.newAssembly()
	lacks := skipped{}
	// A head is the description of the directory, which only some segments store. headIn is the number of the last
	// segment whose head was read.
	headIn := uint64(0)
	err := t.r.tryIndexes(ctx, path, func(s segment, x index, err error) error {
		if _, ok := t.parentOf(s); !ok {
			lacks.add(t.before(s), s, missingParent(s))
		}
		if err == nil {
			err = a.add(s, x)
		}
		switch {
		case IsLost(err):
			lacks.add(t.before(s), s, err)
		case err != nil:
			return err
		case x.Head != nil:
			headIn = s.number
		case x.HeadIn != headIn: // its head was in a segment that was left out
			lacks.head = true
		}
		return nil
	})
	if err != nil {
		return Backup{}, err
	}
	b := a.finish()
	// The last segment's index may be among the lost ones, so a substitute with only the chain takes its place.
	b = newTip(t.base, last, index{Chain: b.Continuous.Chain}, b).Backup
	b.Skipped = lacks.err()
	return b, nil
}

// skipped spans the segments that a salvage has passed over.
type skipped struct {
	from, to events.Instant
	cause    error // of the first
	head     bool  // later segments were read with an outdated head
}

func (k *skipped) add(after, upTo segment, cause error) {
	k.from = cmp.Or(k.from, after.time)
	k.to = upTo.time
	k.cause = cmp.Or(k.cause, cause)
}

// err returns an error that tells the user which period of writes a salvage has lost, or nil if no segment was skipped.
func (k *skipped) err() error {
	if k.cause == nil {
		return nil
	}
	text := fmt.Sprintf("writes between %s and %s are lost, and their blocks, which are unknown, may have older data",
		timeText(k.from), timeText(k.to))
	if k.head {
		text += "; if images were renamed or replaced then, later writes may be in the wrong image"
	}
	return fmt.Errorf("%s: %w", text, k.cause)
}

func timeText(at events.Instant) string { return at.Time().UTC().Format(time.RFC3339) }
