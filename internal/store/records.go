package store

import (
	"encoding/json"
	"fmt"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// Identity names the directory of which a store is a copy.
type Identity struct {
	Directory events.DirectoryID   `json:"directory"`
	Name      events.DirectoryName `json:"name"`
	// History identifies the history that the copy follows, at any position. Copies of different histories have nothing in
	// common. A follower adopts it from its source when the first sync begins.
	History string `json:"history"`
}

// check rejects an identity that is too long for the metadata.
func (id Identity) check() error {
	for _, s := range []string{string(id.Directory), id.Name.Pool, id.Name.Path, id.History} {
		if len(s) > stringMax {
			return fault.New(fault.Usage, "identity %.40q…: longer than %d bytes", s, stringMax)
		}
	}
	return nil
}

// commitPoint is the mark of a checkpoint, and the journal sequence of the message that ends there.
type commitPoint struct {
	mark events.Mark
	seq  uint64
}

// ImageRecord is an image as a first sync carries it.
type ImageRecord struct {
	ID            events.ImageID    `json:"id"`
	Name          string            `json:"name"`
	Size          uint64            `json:"size"`        // bytes
	ObjectSize    uint64            `json:"object_size"` // bytes
	Version       events.Position   `json:"version"`
	Links         []string          `json:"links"` // its other names, oldest first
	Layer         LayerID           `json:"layer"` // the active layer
	Features      []string          `json:"features"`
	Metadata      map[string]string `json:"metadata"`
	SnapshotLimit uint32            `json:"snapshot_limit"`
	Parent        events.SnapshotID `json:"parent"`            // the snapshot that a clone is based on; 0: none
	Grafted       bool              `json:"grafted,omitempty"` // see attributes
}

// SnapshotRecord is a snapshot as a first sync carries it.
type SnapshotRecord struct {
	ID        events.SnapshotID `json:"id"`
	Image     events.ImageID    `json:"image"`
	Name      string            `json:"name"`
	Size      uint64            `json:"size"` // bytes
	Position  events.Position   `json:"position"`
	Created   events.Instant    `json:"created"`
	Protected bool              `json:"protected"`
	Group     bool              `json:"group"`
	Layer     LayerID           `json:"layer"`
	Frozen    bool              `json:"frozen,omitempty"`
}

// LayerID numbers a layer within its directory, from 1, in the order of creation. It is the same in every copy, and
// never reused.
type LayerID uint32

// LayerRecord is a layer as a first sync carries it.
type LayerRecord struct {
	ID         LayerID         `json:"id"`
	Parent     LayerID         `json:"parent"`      // 0: none
	Owner      events.ImageID  `json:"owner"`       // the image that it was created for
	ObjectSize uint64          `json:"object_size"` // bytes
	Size       uint64          `json:"size"`        // bytes: of the image or snapshot that it holds
	Overlap    uint64          `json:"overlap"`     // bytes of the parent that show through
	Floor      events.Position `json:"floor"`       // version of objects that it does not have; 0: the parent's
	FloorEnd   uint64          `json:"floor_end"`   // offset at which Floor stops applying
}

// layerObjectName names an object in an error.
func layerObjectName(id LayerID, index uint64) string {
	return fmt.Sprintf("object %d of layer %d", index, id)
}

// Operation is an operation that was started and has not finished.
type Operation struct {
	Started events.Position // the position of its start, which is its number
	Intent  events.Event    // applied by its finish
}

type jsonOperation struct {
	Started events.Position `json:"started"`
	Entry   []byte          `json:"entry"` // its start, as a journal holds it
}

// MarshalJSON writes the operation with its start in the journal's form.
func (o Operation) MarshalJSON() ([]byte, error) {
	entry := events.EncodeEntry(events.Entry{Event: events.OperationStarted{Intent: o.Intent}})
	return json.Marshal(jsonOperation{o.Started, entry})
}

// UnmarshalJSON reads what MarshalJSON writes.
func (o *Operation) UnmarshalJSON(b []byte) error {
	var j jsonOperation
	if err := json.Unmarshal(b, &j); err != nil {
		return err
	}
	e, err := events.DecodeEntry(j.Entry)
	if err != nil {
		return fmt.Errorf("operation %v: %w", j.Started, err)
	}
	started, ok := e.Event.(events.OperationStarted)
	if !ok {
		return fmt.Errorf("operation %v is not a start: %w", j.Started, events.ErrCorrupt)
	}
	o.Started = j.Started
	o.Intent = started.Intent
	return nil
}

// causeMax bounds the stored text of a cause, in bytes.
const causeMax = 512

// Quarantine describes why an image is quarantined, and which content it still has. See the package comment.
type Quarantine struct {
	// From is the first entry that the image lacks. It includes everything before that, and possibly parts of the next
	// writes, like a disk that lost power there.
	From  events.Position `json:"from"`
	Since events.Instant  `json:"since"` // when that entry was published
	Cause string          `json:"cause"`
	// Absent is set if neither the image nor its snapshots have readable content here.
	Absent bool `json:"absent,omitempty"`
}

// QuarantinedImage is an image with its quarantine.
type QuarantinedImage struct {
	ID   events.ImageID `json:"id"`
	Name string         `json:"name"`
	Quarantine
}

// resync is a store's record of resync requests.
type resync struct {
	number uint64 // of the last completed request
	// replaces is set once this staging copy is to replace the main store. It is never cleared.
	replaces bool
	keep     string // the name under which the replaced store is retained; empty: it is destroyed
}

// fileFailure records the failed writes or syncs of a layer's file.
type fileFailure struct {
	count uint64          // in a row
	until events.Position // a checkpoint that reaches this position shows that the file works again
	cause string
}
