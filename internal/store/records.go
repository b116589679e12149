package store

import (
	"encoding/json"
	"fmt"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// Identity says whose copy a replica is.
type Identity struct {
	Directory events.DirectoryID   `json:"directory"`
	Name      events.DirectoryName `json:"name"`
	// History identifies the history that the copy follows, whatever its position:
	// two copies of different histories have nothing in common. A follower learns it
	// from its source when the first sync begins.
	History string `json:"history"`
}

// check refuses what the metadata could not hold.
func (id Identity) check() error {
	for _, s := range []string{string(id.Directory), id.Name.Pool, id.Name.Path, id.History} {
		if len(s) > stringMax {
			return fault.New(fault.Usage, "identity %.40q…: longer than %d bytes", s, stringMax)
		}
	}
	return nil
}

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
	Layer         LayerID           `json:"layer"` // that writes go to
	Features      []string          `json:"features"`
	Metadata      map[string]string `json:"metadata"`
	SnapshotLimit uint32            `json:"snapshot_limit"`
	Parent        events.SnapshotID `json:"parent"`            // that a clone stands on; 0: none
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
}

// LayerID numbers a layer within its directory, from 1, in the order in which operations
// made them. It is the same on every replica, and never used again.
type LayerID uint32

// LayerRecord is a layer as a first sync carries it.
type LayerRecord struct {
	ID         LayerID         `json:"id"`
	Parent     LayerID         `json:"parent"`      // the layer that it stands on; 0: none
	Owner      events.ImageID  `json:"owner"`       // the image that it was made for
	ObjectSize uint64          `json:"object_size"` // bytes
	Size       uint64          `json:"size"`        // bytes: of the image or snapshot that it holds
	Overlap    uint64          `json:"overlap"`     // bytes of the parent that show through
	Floor      events.Position `json:"floor"`       // version of objects that it does not have; 0: the parent's
	FloorEnd   uint64          `json:"floor_end"`   // bytes: where Floor ends to hold
}

// layerObjectName names an object in an error.
func layerObjectName(id LayerID, index uint64) string {
	return fmt.Sprintf("object %d of layer %d", index, id)
}

// Operation is an operation that was started and has not finished.
type Operation struct {
	Started events.Position // the position of its start, which is its number
	Intent  events.Event    // what its finish makes true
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
		return fmt.Errorf("operation %v is no start: %w", j.Started, events.ErrCorrupt)
	}
	o.Started, o.Intent = j.Started, started.Intent
	return nil
}

// causeMax bounds what is kept of a cause, in bytes.
const causeMax = 512

// Aside says of an image that was set aside why, and what it shows. See the package's
// documentation.
type Aside struct {
	// From is the first entry that the image lacks. It shows everything before that, and of
	// what its clients wrote next perhaps parts, like a disk whose power was cut there.
	From  events.Position `json:"from"`
	Since events.Instant  `json:"since"` // when that entry was published
	Cause string          `json:"cause"`
	// Absent: nothing of the image is here that could be shown, nor of its snapshots.
	Absent bool `json:"absent,omitempty"`
}

// AsideImage is an image that was set aside.
type AsideImage struct {
	ID   events.ImageID `json:"id"`
	Name string         `json:"name"`
	Aside
}

// resync is what a replica knows of the requests to give its changes up.
type resync struct {
	number uint64 // of the last one that was carried out
	// replaces: the copy takes the place of the one beside which it was made. It stays so.
	replaces bool
	keep     string // under which name the other one is kept; empty: it is not
}

// unsaved is what is known of a layer's file that could not be written or synced.
type unsaved struct {
	times uint64          // in a row
	until events.Position // of entries: a checkpoint that reaches it shows that the trouble has passed
	cause string
}
