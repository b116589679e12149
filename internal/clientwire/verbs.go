package clientwire

import (
	"tidemark/events"
	"tidemark/internal/clienttable"
)

// Verb says what a [Call] asks for.
type Verb uint8

// The verbs, with the JSON in the bodies of call and answer. Those up to Claim are about what the client holds.
const (
	Read    Verb = iota + 1 // the answer's body is the data
	Extents                 // the name of a bitmap, or "" -> []nbd.Extent
	Bitmaps                 // -> []string: NAME, or NAME@UUID if the body is true and the owner knows of that
	Flush                   // what is answered is safe
	Claim                   // wait until other writers have gone, or end the right of those who are away

	Lookup    // Name, or the call's subject -> Description
	Recovered // Recovery -> Verdict; it ends the replay on each new pipe, and nothing else is called before
	Returned  // the call's id is the recall of [Leases]; it has no answer
	Leave     // the client holds nothing, and is to be forgotten
)

// Bounds of calls.
const (
	ReadMax  = 1 << 20 // bytes
	CallsMax = 32      // without an answer
)

// Name is an image of the directory, or a snapshot of it.
type Name struct {
	Image    string `json:"image"`
	Snapshot string `json:"snapshot,omitempty"`
}

// Description is what a client knows of an image or a snapshot.
type Description struct {
	clienttable.Subject
	Name       string          `json:"name"`
	Size       uint64          `json:"size"`        // bytes
	ObjectSize uint64          `json:"object_size"` // bytes
	ReadOnly   bool            `json:"read_only,omitempty"`
	Version    events.Position `json:"version,omitzero"` // of the image
}

// Recovery is what a client says when it has replayed all that it had.
type Recovery struct {
	// Open is what it still uses. Its other holds end.
	Open []clienttable.Subject `json:"open"`
	// Read is what it has read of the part of a history that is lost.
	Read []Seen `json:"read,omitempty"`
}

// Seen is the newest version of an object that a client has read.
type Seen struct {
	Image   events.ImageID `json:"i"`
	Object  uint64         `json:"o"`
	Version uint64         `json:"v"` // a position; there may be very many
}

// Verdict is what is left to a client after its recovery.
type Verdict struct {
	Holds  []clienttable.Hold `json:"holds"`
	Reason string             `json:"reason,omitempty"` // why others are gone
}
