package clientproto

import (
	"tidemark/events"
	"tidemark/internal/proto/clienttable"
)

// Verb says what a [Call] asks for.
type Verb uint8

// The verbs, with the JSON in the bodies of call and answer. Those up to Claim are about what the client holds.
const (
	Read    Verb = iota + 1 // the answer's body is the data
	Extents                 // the name of a bitmap, or "" -> []nbd.Extent
	Bitmaps                 // -> []string: NAME, or NAME@UUID if the body is true and the owner knows of that
	Flush                   // what is answered is safe
	Claim                   // ClaimRequest -> ClaimReply: wait until other writers have gone, or end the right of those who are away

	Lookup    // Name, or the call's subject -> Description, or Opened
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

// Opened describes what a client has just opened. Clients send a [Description] back to owners, and older ones refuse
// fields that they do not know.
type Opened struct {
	Description
	Shared  bool            `json:"shared,omitempty"`
	Cleared events.Position `json:"cleared,omitzero"` // see [clienttable.Table]
}

// ClaimRequest says how a client waits for other writers.
type ClaimRequest struct {
	Patient bool `json:"patient,omitempty"` // it waits on while the writer is idle and flushed
	// Yielded is where it has handed the image over. If another has written since, it waits for nobody.
	Yielded events.Position `json:"yielded,omitzero"`
}

// ClaimReply tells a patient client to ask again, because an idle writer still has the right.
type ClaimReply struct {
	Again bool `json:"again,omitempty"`
}

// Recovery is what a client says when it has replayed all that it had.
type Recovery struct {
	// Open is what it still uses. Its other holds end.
	Open []clienttable.Subject `json:"open"`
	// Read is what it has read of the part of a history that is lost.
	Read []Seen `json:"read,omitempty"`
	// Yields says that it understands a hand-over. Version 0.2.0 would read on after another has written.
	Yields bool `json:"yields,omitempty"`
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
	// Cleared is that of [clienttable.Table], for the images that the client uses.
	Cleared map[events.ImageID]events.Position `json:"cleared,omitempty"`
}
