package api

import (
	"time"

	"tidemark/events"
)

// Requests about the past of a directory, answered by its holder. Those that change something need the primary.
const (
	PastInfo = "past.info" // Nothing -> Past
	PastSet  = "past.set"  // PastSetRequest -> Past
	// PastFind says which position a moment is, if this copy can reach it.
	PastFind = "past.find" // Moment -> Reached
	// PastAround, and PastClone, read the journal: see [OnLong].
	PastAround = "past.around" // AroundRequest -> Around
	// PastClone is asked by the journal service that opens a clone for the first time.
	PastClone   = "past.clone"   // PastCloneRequest -> Nothing
	PastRestore = "past.restore" // RestoreRequest -> Job
	MarkSet     = "mark.set"     // MarkRequest -> NamedMoment
	MarkRemove  = "mark.remove"  // MarkRequest -> Nothing
)

// Moment names a moment of a directory by one of its fields. With none it is the present.
type Moment struct {
	Time     events.Instant  `json:"time,omitzero"`
	Position events.Position `json:"position,omitzero"`
	Mark     string          `json:"mark,omitempty"`
}

// Reached is a moment that a copy can show.
type Reached struct {
	Time     events.Instant  `json:"time"`
	Position events.Position `json:"position"`
}

// NamedMoment is a mark.
type NamedMoment struct {
	Name string `json:"name"`
	Reached
}

// Past says what a copy keeps of a directory's past.
type Past struct {
	Name        string  `json:"name"`         // POOL/DIR
	KeepSeconds float64 `json:"keep_seconds"` // 0: no history is kept
	KeepBytes   uint64  `json:"keep_bytes"`   // 0: as much as the disk can spare
	// Reaches is the oldest moment from which on every position can be shown; null: there is none.
	Reaches *Reached `json:"reaches"`
	// Bytes is about what the history takes: its journal, and blocks that only restore points hold.
	Bytes  uint64 `json:"bytes"`
	Points int    `json:"restore_points"`
	// Rate is by how many bytes it grows in a second, and RoomSeconds how far back its room reaches at that rate;
	// 0 while nothing is written.
	Rate        float64       `json:"bytes_per_second"`
	RoomSeconds float64       `json:"room_seconds"`
	Marks       []NamedMoment `json:"marks"`
}

// PastSetRequest changes what is not nil.
type PastSetRequest struct {
	Keep      *time.Duration `json:"keep,omitempty"` // nanoseconds; 0: no history
	KeepBytes *uint64        `json:"keep_bytes,omitempty"`
}

// MarkRequest names a mark.
type MarkRequest struct {
	Name string `json:"name"`
}

// AroundRequest asks what happened within Span before and after a time.
type AroundRequest struct {
	Time events.Instant `json:"time"`
	Span time.Duration  `json:"span"` // nanoseconds
}

// Around is what happened in a time, oldest first.
type Around struct {
	Minutes    []Minute   `json:"minutes"` // those without writes are left out
	Operations []Happened `json:"operations"`
}

// Minute counts the changes of data in one minute.
type Minute struct {
	Time      events.Instant  `json:"time"`   // its beginning
	Before    events.Position `json:"before"` // the last position before its first change
	Writes    uint64          `json:"writes"`
	Bytes     uint64          `json:"bytes"`
	Discarded uint64          `json:"discarded_bytes"` // or zeroed
}

// Happened is an operation that was finished.
type Happened struct {
	Reached
	Before events.Position `json:"before"` // the last position without it
	What   string          `json:"what"`
}

// PastCloneRequest has the holder put a directory as it was at a position into the folder of another one, of the
// same node.
type PastCloneRequest struct {
	Position events.Position      `json:"position"`
	Into     events.DirectoryID   `json:"into"`
	Name     events.DirectoryName `json:"name"`
	Node     string               `json:"node"`
}

// RestoreRequest starts a restore job.
type RestoreRequest struct {
	At Moment `json:"at"`
	Pacing
}
