package api

import (
	"time"

	"tidemark/events"
	"tidemark/internal/proto/rpc"
)

// Requests about the retained history of a directory, served by its host. Those that change something need the primary.
var (
	PastInfo = OfHost[Nothing, RetainedHistory]("past.info", rpc.Plain, Repeatable|Monitor|Driver)
	PastSet  = OfHost[PastSetRequest, RetainedHistory]("past.set", rpc.Plain, PrimaryOnly|Driver)
	// PastFind resolves a point in time to a position, if this copy can reach it.
	PastFind = OfHost[PointInTime, ResolvedPoint]("past.find", rpc.Plain, Repeatable|Monitor)
	// PastAround and PastClone read the journal.
	PastAround = OfHost[ActivityRequest, Activity]("past.around", rpc.Long, Repeatable|Monitor)
	// PastClone is sent by the journal service that opens a clone for the first time.
	PastClone   = OfHost[PastCloneRequest, Nothing]("past.clone", rpc.Long)
	PastRestore = OfHost[RestoreRequest, Job]("past.restore", rpc.Plain, PrimaryOnly)
	MarkSet     = OfHost[MarkRequest, NamedPoint]("mark.set", rpc.Plain, PrimaryOnly)
	MarkRemove  = OfHost[MarkRequest, Nothing]("mark.remove", rpc.Plain, PrimaryOnly)
)

// PointInTime names a point in a directory's history by one of its fields. The zero value is the present.
type PointInTime struct {
	Time     events.Instant  `json:"time,omitzero"`
	Position events.Position `json:"position,omitzero"`
	Mark     string          `json:"mark,omitempty"`
}

// ResolvedPoint is a point in time that a copy can show.
type ResolvedPoint struct {
	Time     events.Instant  `json:"time"`
	Position events.Position `json:"position"`
	// ClockNote is set by [PastFind] if the journal passes the requested time more than once, or may have lost changes
	// from before that time.
	ClockNote string `json:"clock_note,omitempty"`
}

// NamedPoint is a mark: a restore point with a name.
type NamedPoint struct {
	Name string `json:"name"`
	ResolvedPoint
}

// RetainedHistory describes the history that a copy retains.
type RetainedHistory struct {
	Name        string  `json:"name"`         // POOL/DIR
	KeepSeconds float64 `json:"keep_seconds"` // 0: no history is retained
	KeepBytes   uint64  `json:"keep_bytes"`   // 0: as much as the disk can spare
	// Reaches is the oldest point from which every position can be shown, or null.
	Reaches *ResolvedPoint `json:"reaches"`
	// Bytes is the approximate size of the history: its journal, and the blocks that only restore points and marks
	// use. MarkBytes is the marks' part of it, which KeepBytes does not limit, and which a [Status] leaves out.
	Bytes     uint64 `json:"bytes"`
	MarkBytes uint64 `json:"mark_bytes"`
	Points    int    `json:"restore_points"`
	// Rate is the history's growth in bytes per second, and CapacitySeconds how much time fits into its space at that
	// rate. Both are 0 while nothing is written.
	Rate            float64      `json:"bytes_per_second"`
	CapacitySeconds float64      `json:"room_seconds"`
	Marks           []NamedPoint `json:"marks"`
	// NearlyFull is set in a directory's status while the history is so short of space that its oldest part goes early.
	NearlyFull bool `json:"nearly_full,omitempty"`
}

// PastSetRequest changes the settings that are not nil.
type PastSetRequest struct {
	Keep      *time.Duration `json:"keep,omitempty"` // nanoseconds; 0: no history
	KeepBytes *uint64        `json:"keep_bytes,omitempty"`
}

// MarkRequest names a mark.
type MarkRequest struct {
	Name string `json:"name"`
}

// ActivityRequest asks what happened within Span before and after a time.
type ActivityRequest struct {
	Time events.Instant `json:"time"`
	Span time.Duration  `json:"span"` // nanoseconds
	// Step replaces the minute by which writes are summed, and Image selects the image that has or had that name.
	Step  time.Duration `json:"step,omitempty"` // nanoseconds; whole seconds
	Image string        `json:"image,omitempty"`
}

// Activity lists what happened in a span of time, oldest first.
type Activity struct {
	Minutes    []Minute    `json:"minutes"` // those without writes are left out
	Operations []Operation `json:"operations"`
	// StepSeconds is the length of each of Minutes, if the request has set it.
	StepSeconds float64 `json:"step_seconds,omitempty"`
}

// Minute counts the changes of data in one minute, or in one step.
type Minute struct {
	Time      events.Instant  `json:"time"`   // its beginning
	Before    events.Position `json:"before"` // the last position before its first change
	Writes    uint64          `json:"writes"`
	Bytes     uint64          `json:"bytes"`
	Discarded uint64          `json:"discarded_bytes"` // or zeroed
}

// Operation is a finished operation.
type Operation struct {
	ResolvedPoint
	Before events.Position `json:"before"` // the last position without it
	What   string          `json:"what"`
}

// PastCloneRequest asks the host to write a directory, as it was at a position, into the folder of another directory at
// the same node.
type PastCloneRequest struct {
	Position events.Position      `json:"position"`
	Into     events.DirectoryID   `json:"into"`
	Name     events.DirectoryName `json:"name"`
	Node     string               `json:"node"`
	// Image replaces Position: the folder gets only that image.
	Image *events.SourceImage `json:"image,omitempty"`
}

// RestoreRequest starts a restore job.
type RestoreRequest struct {
	At PointInTime `json:"at"`
	Pacing
}
