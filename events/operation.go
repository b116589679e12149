package events

import "fmt"

// SnapshotID numbers a snapshot within its directory, from 1. IDs are never reused.
type SnapshotID uint32

// Limits of operations.
const (
	// SnapshotsMax is the most snapshots that an image can have.
	SnapshotsMax = 4096
	// MetadataKeyMax and MetadataValueMax bound an image's metadata, in bytes.
	MetadataKeyMax   = 255
	MetadataValueMax = 4096
)

// FeatureReadOnly is the feature of an image that refuses writes wherever it is opened.
const FeatureReadOnly = "read-only"

// FeatureLocal is the feature of an image that is not mirrored. In the directory's history the image is empty: its
// writes go to a separate journal that stays at the primary's site, [LocalStream].
const FeatureLocal = "local"

// FeatureShared is the feature of an image that several clients may write to at a time.
const FeatureShared = "shared"

// Features returns the features that an image can have, sorted.
func Features() []string { return []string{FeatureLocal, FeatureReadOnly, FeatureShared} }

// An operation on images or snapshots is two entries. OperationStarted records the intent. When the work is done,
// OperationFinished makes the intent take effect, or records why it failed. An operation is identified by the position
// of its start.
//
// The entry with which an intent takes effect (an OperationFinished without failure, or an intent on its own)
// carries these versions:
//
//   - ImageCreated and ImageCloned: that of the name, or zero if the name is absent.
//   - SnapshotsCreated: those of its images, in order.
//   - Every other intent: that of the image.
//
// A start, and a finish with a failure, carry none.

// OperationStarted records that an operation has begun. Intent is its planned outcome: an event about images,
// snapshots, jobs, history or schedules.
type OperationStarted struct {
	Intent Event
}

// OperationFinished records the end of the operation that began at Started. Failure is empty if the intent has taken
// effect, and otherwise the error code.
type OperationFinished struct {
	Started Position
	Failure string
}

// ImageCreated records that an empty image was created.
type ImageCreated struct {
	Image      ImageID
	Name       string
	Size       uint64 // bytes
	ObjectSize uint64 // bytes, a power of two
}

// ImageResized records that an image has a new size. Data beyond it is discarded.
type ImageResized struct {
	Image ImageID
	Size  uint64 // bytes
}

// ImageFilled records that an empty image got the content of a parcel: files that each copy has received past the
// journal. Every object gets the entry's version. A copy without that parcel cannot apply it.
type ImageFilled struct {
	Image  ImageID
	Size   uint64 // bytes, of the image
	Parcel uint64 // a random number that identifies it
}

// ImageRemoved records that an image was deleted with all its names and data. It had no snapshots.
type ImageRemoved struct {
	Image ImageID
}

// ImageCloned records that an image was created with the size and content of a protected snapshot of another image of
// the directory. It shares that snapshot's layers.
type ImageCloned struct {
	Image    ImageID
	Name     string
	Parent   ImageID
	Snapshot SnapshotID
}

// ImageRenamed records that one of an image's names was replaced.
type ImageRenamed struct {
	Image ImageID
	From  string
	To    string
}

// ImageLinked records that an image has an additional name.
type ImageLinked struct {
	Image ImageID
	Name  string
}

// ImageUnlinked records that one of an image's names was removed. It was not the last.
type ImageUnlinked struct {
	Image ImageID
	Name  string
}

// ImageFlattened records that a clone no longer depends on its parent's snapshot.
type ImageFlattened struct {
	Image ImageID
}

// FeatureChanged records that a feature of an image was turned on or off.
type FeatureChanged struct {
	Image   ImageID
	Feature string
	Enabled bool
}

// MetadataSet records the value of a key in an image's metadata.
type MetadataSet struct {
	Image ImageID
	Key   string
	Value string
}

// MetadataRemoved records that a key was removed from an image's metadata.
type MetadataRemoved struct {
	Image ImageID
	Key   string
}

// SnapshotsCreated records a snapshot of each of Images, all at this position and under one name. The snapshot of
// Images[i] has the ID First+i. Group distinguishes a snapshot of the directory from a snapshot of one image.
type SnapshotsCreated struct {
	Name   string
	Group  bool
	First  SnapshotID
	Images []ImageID
}

// SnapshotRemoved records that a snapshot was deleted. It was neither protected nor a clone's parent.
type SnapshotRemoved struct {
	Image    ImageID
	Snapshot SnapshotID
}

// SnapshotRenamed records that a snapshot has a new name.
type SnapshotRenamed struct {
	Image    ImageID
	Snapshot SnapshotID
	Name     string
}

// SnapshotProtected records that a snapshot cannot be removed and may have clones.
type SnapshotProtected struct {
	Image    ImageID
	Snapshot SnapshotID
}

// SnapshotUnprotected records that a snapshot without clones may be removed again.
type SnapshotUnprotected struct {
	Image    ImageID
	Snapshot SnapshotID
}

// SnapshotRolledBack records that an image has the size and content of one of its snapshots again. Every object's
// version becomes that of the entry.
type SnapshotRolledBack struct {
	Image    ImageID
	Snapshot SnapshotID
}

// SnapshotLimitChanged records how many snapshots an image may have. [SnapshotsMax] removes the image's own limit.
type SnapshotLimitChanged struct {
	Image ImageID
	Limit uint32
}

func (OperationStarted) kind() eventKind     { return kindOperationStarted }
func (OperationFinished) kind() eventKind    { return kindOperationFinished }
func (ImageCreated) kind() eventKind         { return kindImageCreated }
func (ImageResized) kind() eventKind         { return kindImageResized }
func (ImageFilled) kind() eventKind          { return kindImageFilled }
func (ImageRemoved) kind() eventKind         { return kindImageRemoved }
func (ImageCloned) kind() eventKind          { return kindImageCloned }
func (ImageRenamed) kind() eventKind         { return kindImageRenamed }
func (ImageLinked) kind() eventKind          { return kindImageLinked }
func (ImageUnlinked) kind() eventKind        { return kindImageUnlinked }
func (ImageFlattened) kind() eventKind       { return kindImageFlattened }
func (FeatureChanged) kind() eventKind       { return kindFeatureChanged }
func (MetadataSet) kind() eventKind          { return kindMetadataSet }
func (MetadataRemoved) kind() eventKind      { return kindMetadataRemoved }
func (SnapshotsCreated) kind() eventKind     { return kindSnapshotsCreated }
func (SnapshotRemoved) kind() eventKind      { return kindSnapshotRemoved }
func (SnapshotRenamed) kind() eventKind      { return kindSnapshotRenamed }
func (SnapshotProtected) kind() eventKind    { return kindSnapshotProtected }
func (SnapshotUnprotected) kind() eventKind  { return kindSnapshotUnprotected }
func (SnapshotRolledBack) kind() eventKind   { return kindSnapshotRolledBack }
func (SnapshotLimitChanged) kind() eventKind { return kindSnapshotLimitChanged }

func (e OperationStarted) append(b []byte) []byte {
	k := e.Intent.kind()
	fields, _ := fieldCount(k)
	b = appendArray(b, 1+fields)
	b = appendUint(b, uint64(k))
	return e.Intent.append(b)
}

func (e OperationFinished) append(b []byte) []byte {
	b = appendUint(b, uint64(e.Started))
	return appendString(b, e.Failure)
}

func (e ImageCreated) append(b []byte) []byte {
	b = appendUint(b, uint64(e.Image))
	b = appendString(b, e.Name)
	b = appendUint(b, e.Size)
	return appendUint(b, e.ObjectSize)
}

func (e ImageFilled) append(b []byte) []byte {
	b = appendUint(b, uint64(e.Image))
	b = appendUint(b, e.Size)
	return appendUint(b, e.Parcel)
}

func (e ImageResized) append(b []byte) []byte {
	b = appendUint(b, uint64(e.Image))
	return appendUint(b, e.Size)
}

func (e ImageRemoved) append(b []byte) []byte { return appendUint(b, uint64(e.Image)) }

func (e ImageCloned) append(b []byte) []byte {
	b = appendUint(b, uint64(e.Image))
	b = appendString(b, e.Name)
	b = appendUint(b, uint64(e.Parent))
	return appendUint(b, uint64(e.Snapshot))
}

func (e ImageRenamed) append(b []byte) []byte {
	b = appendUint(b, uint64(e.Image))
	b = appendString(b, e.From)
	return appendString(b, e.To)
}

func (e ImageLinked) append(b []byte) []byte {
	b = appendUint(b, uint64(e.Image))
	return appendString(b, e.Name)
}

func (e ImageUnlinked) append(b []byte) []byte {
	b = appendUint(b, uint64(e.Image))
	return appendString(b, e.Name)
}

func (e ImageFlattened) append(b []byte) []byte { return appendUint(b, uint64(e.Image)) }

func (e FeatureChanged) append(b []byte) []byte {
	b = appendUint(b, uint64(e.Image))
	b = appendString(b, e.Feature)
	return appendBool(b, e.Enabled)
}

func (e MetadataSet) append(b []byte) []byte {
	b = appendUint(b, uint64(e.Image))
	b = appendString(b, e.Key)
	return appendString(b, e.Value)
}

func (e MetadataRemoved) append(b []byte) []byte {
	b = appendUint(b, uint64(e.Image))
	return appendString(b, e.Key)
}

func (e SnapshotsCreated) append(b []byte) []byte {
	b = appendString(b, e.Name)
	b = appendBool(b, e.Group)
	b = appendUint(b, uint64(e.First))
	return appendList(b, e.Images)
}

func (e SnapshotRemoved) append(b []byte) []byte {
	b = appendUint(b, uint64(e.Image))
	return appendUint(b, uint64(e.Snapshot))
}

func (e SnapshotRenamed) append(b []byte) []byte {
	b = appendUint(b, uint64(e.Image))
	b = appendUint(b, uint64(e.Snapshot))
	return appendString(b, e.Name)
}

func (e SnapshotProtected) append(b []byte) []byte {
	b = appendUint(b, uint64(e.Image))
	return appendUint(b, uint64(e.Snapshot))
}

func (e SnapshotUnprotected) append(b []byte) []byte {
	b = appendUint(b, uint64(e.Image))
	return appendUint(b, uint64(e.Snapshot))
}

func (e SnapshotRolledBack) append(b []byte) []byte {
	b = appendUint(b, uint64(e.Image))
	return appendUint(b, uint64(e.Snapshot))
}

func (e SnapshotLimitChanged) append(b []byte) []byte {
	b = appendUint(b, uint64(e.Image))
	return appendUint(b, uint64(e.Limit))
}

// operationEvent reads the start or finish of an operation, or an intent that is an entry by itself.
func (r *reader) operationEvent(k eventKind) Event {
	switch k {
	case kindOperationStarted:
		return OperationStarted{r.intent()}
	case kindOperationFinished:
		return OperationFinished{Position(r.uint()), r.string()}
	default:
		return r.intentFields(k)
	}
}

// intent reads the intent inside an OperationStarted: [kind, fields…].
func (r *reader) intent() Event {
	fields := r.array() - 1 // without the kind
	k := eventKind(r.limited(255, "an operation's kind"))
	wanted, known := fieldCount(k)
	switch {
	case r.err != nil:
		return nil
	case !known:
		r.err = fmt.Errorf("operation of kind %d: %w", k, ErrFormat)
		return nil
	case fields < wanted:
		r.fail("an operation has too few fields")
		return nil
	}
	e := r.intentFields(k)
	if e == nil {
		r.fail("an operation's intent is invalid")
		return nil
	}
	for range fields - wanted { // those of a later release
		r.skip()
	}
	return e
}

// intentFields reads the fields of an event of the kind k that can be the intent of an operation. The fields are on the
// wire in the order of the event's struct. It returns nil if k is the kind of no such event.
//
// The kinds are numbered in ranges: images come first, then snapshots, then jobs and history, then schedules. So a
// comparison with the first kind of a range selects the reader for that range.
func (r *reader) intentFields(k eventKind) Event {
	if k == kindSnapshotsFrozen {
		return SnapshotsFrozen{list(r, r.snapshot)}
	}
	if k >= kindScheduleSet {
		return r.scheduleEvent(k)
	}
	if k >= kindJobCreated {
		return r.jobEvent(k)
	}
	if k >= kindSnapshotsCreated {
		return r.snapshotEvent(k)
	}
	switch k {
	case kindImageCreated:
		return ImageCreated{r.image(), r.string(), r.uint(), r.uint()}
	case kindImageResized:
		return ImageResized{r.image(), r.uint()}
	case kindImageFilled:
		return ImageFilled{r.image(), r.uint(), r.uint()}
	case kindImageRemoved:
		return ImageRemoved{r.image()}
	case kindImageCloned:
		return ImageCloned{r.image(), r.string(), r.image(), r.snapshot()}
	case kindImageRenamed:
		return ImageRenamed{r.image(), r.string(), r.string()}
	case kindImageLinked:
		return ImageLinked{r.image(), r.string()}
	case kindImageUnlinked:
		return ImageUnlinked{r.image(), r.string()}
	case kindImageFlattened:
		return ImageFlattened{r.image()}
	case kindFeatureChanged:
		return FeatureChanged{r.image(), r.string(), r.bool()}
	case kindMetadataSet:
		return MetadataSet{r.image(), r.string(), r.string()}
	case kindMetadataRemoved:
		return MetadataRemoved{r.image(), r.string()}
	default:
		return nil
	}
}

// snapshotEvent reads the fields of an event about snapshots, which are on the wire in the order of the event's struct.
// It returns nil if k is the kind of no such event.
func (r *reader) snapshotEvent(k eventKind) Event {
	switch k {
	case kindSnapshotsCreated:
		return SnapshotsCreated{r.string(), r.bool(), r.snapshot(), list(r, r.image)}
	case kindSnapshotRemoved:
		return SnapshotRemoved{r.image(), r.snapshot()}
	case kindSnapshotRenamed:
		return SnapshotRenamed{r.image(), r.snapshot(), r.string()}
	case kindSnapshotProtected:
		return SnapshotProtected{r.image(), r.snapshot()}
	case kindSnapshotUnprotected:
		return SnapshotUnprotected{r.image(), r.snapshot()}
	case kindSnapshotRolledBack:
		return SnapshotRolledBack{r.image(), r.snapshot()}
	case kindSnapshotLimitChanged:
		return SnapshotLimitChanged{r.image(), r.uint32("a limit")}
	default:
		return nil
	}
}

func (r *reader) snapshot() SnapshotID { return SnapshotID(r.uint32("a snapshot's number")) }
