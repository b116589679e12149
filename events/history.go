package events

import (
	"math"
	"time"
)

// HistoryConfigured says how long every copy keeps the directory's past.
type HistoryConfigured struct {
	Keep      time.Duration // 0: not at all
	KeepBytes uint64        // 0: as much as the disk can spare
}

// RestorePointSet says that every image has a new active layer, and that the closed ones are kept together
// with all names and snapshots, as of this position.
type RestorePointSet struct {
	Name string // of a mark, which stays until it is dropped by name; else empty
}

// RestorePointsDropped says that restore points are gone. A copy may have dropped them before.
type RestorePointsDropped struct {
	Points []Position
}

// ImageRestored says that an image, which may have been removed, stands on a layer of a restore point again,
// and is empty above it. It has no features. Every object's version becomes that of the entry.
type ImageRestored struct {
	Point      Position
	Layer      uint32 // 0: it stands on nothing
	Overlap    uint64 // bytes of the layer that show
	Image      ImageID
	Size       uint64     // bytes
	ObjectSize uint64     // bytes
	Names      []string   // oldest first
	Parent     SnapshotID // that it is a clone of; 0: none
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

// historyFact reads a fact about a directory's past; nil for another kind.
func (r *reader) historyFact(k eventKind) Event {
	switch k {
	case kindHistoryConfigured:
		return HistoryConfigured{time.Duration(r.limited(math.MaxInt64, "an age")), r.uint()}
	case kindRestorePointSet:
		return RestorePointSet{r.string()}
	case kindRestorePointsDropped:
		return RestorePointsDropped{list(r, r.position)}
	case kindImageRestored:
		return ImageRestored{
			r.position(), r.uint32("a layer's number"), r.uint(), r.image(), r.uint(), r.uint(), list(r, r.string), r.snapshot(),
		}
	default:
		return nil
	}
}
