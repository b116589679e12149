package events

import (
	"math"
	"slices"
	"strings"
	"time"
)

// HistoryConfigured records how long every copy retains the directory's history, for point-in-time access.
type HistoryConfigured struct {
	Keep      time.Duration // 0: no history is retained
	KeepBytes uint64        // 0: as much as the disk can spare
}

// RestorePointSet records a restore point at this position. Every image gets a new active layer, and the closed layers
// are retained together with all names and snapshots.
type RestorePointSet struct {
	Name string // set for a named restore point (a user's mark), which stays until it is dropped by name
}

// RestorePointsDropped records that restore points were deleted. A copy may have dropped them earlier.
type RestorePointsDropped struct {
	Points []Position
}

// ImageRestored records that an image, which may have been removed, was reset to a layer of a restore point, with
// nothing written on top of it. The image has no features. Every object's version becomes that of the entry.
type ImageRestored struct {
	Point      Position
	Layer      uint32 // the base layer; 0: none
	Overlap    uint64 // bytes of the base layer that are visible
	Image      ImageID
	Size       uint64     // bytes
	ObjectSize uint64     // bytes
	Names      []string   // oldest first
	Parent     SnapshotID // the snapshot that the image is a clone of; 0: none
}

func (HistoryConfigured) kind() eventKind    { return kindHistoryConfigured }
func (RestorePointSet) kind() eventKind      { return kindRestorePointSet }
func (RestorePointsDropped) kind() eventKind { return kindRestorePointsDropped }
func (ImageRestored) kind() eventKind        { return kindImageRestored }

func (e HistoryConfigured) append(b []byte) []byte {
	return appendUints(b, uint64(e.Keep), e.KeepBytes)
}

func (e RestorePointSet) append(b []byte) []byte {
	return appendString(b, e.Name)
}

func (e RestorePointsDropped) append(b []byte) []byte { return appendList(b, e.Points) }

func (e ImageRestored) append(b []byte) []byte {
	b = appendUints(b, uint64(e.Point), uint64(e.Layer), e.Overlap, uint64(e.Image), e.Size, e.ObjectSize)
	b = appendArray(b, len(e.Names))
	for _, name := range e.Names {
		b = appendString(b, name)
	}
	return appendUint(b, uint64(e.Parent))
}

// historyEvent reads the fields of an event about a directory's retained history: its settings, its restore points, or
// the restore of an image. It returns nil if k is the kind of no such event.
func (r *reader) historyEvent(k eventKind) Event {
	switch k {
	case kindHistoryConfigured:
		return HistoryConfigured{Keep: time.Duration(r.limited(math.MaxInt64, "an age")), KeepBytes: r.uint()}
	case kindRestorePointSet:
		return RestorePointSet{r.string()}
	case kindRestorePointsDropped:
		return RestorePointsDropped{list(r, r.position)}
	case kindImageRestored:
		return ImageRestored{
			Point:      r.position(),
			Layer:      r.uint32("a layer's number"),
			Overlap:    r.uint(),
			Image:      r.image(),
			Size:       r.uint(),
			ObjectSize: r.uint(),
			Names:      list(r, r.string),
			Parent:     r.snapshot(),
		}
	default:
		return nil
	}
}

// historyStartsMax limits the restore points that are retained for one follower.
const historyStartsMax = 64

// HistoryStarts lists the starts of some copies of a directory. A copy's start is the position after which it can
// replay its own journal, so its history begins at the next restore point. The list is text, positions as TAG.ENTRY
// separated by spaces, so that it fits into a header and facts stay comparable.
type HistoryStarts string

// HistoryStartsOf formats the history starts of some copies as one list, sorted and without duplicates. A copy's
// history start is the position after which the copy can replay its own journal. If there are more than
// historyStartsMax positions, only the newest are listed.
func HistoryStartsOf(positions []Position) HistoryStarts {
	positions = slices.Compact(slices.Sorted(slices.Values(positions)))
	var words []string
	newest := positions[max(0, len(positions)-historyStartsMax):]
	for _, p := range newest {
		words = append(words, p.String())
	}
	return HistoryStarts(strings.Join(words, " "))
}

// Positions parses the list, and skips malformed elements.
func (s HistoryStarts) Positions() (all []Position) {
	for word := range strings.FieldsSeq(string(s)) {
		if p, err := ParsePosition(word); err == nil {
			all = append(all, p)
		}
	}
	return all
}
