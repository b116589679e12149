package notifier

import (
	"fmt"
	"math/bits"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/status/overview"
)

// EventSources lists the streams from which lifecycle events are derived. Each event depends on only one stream, so
// their interleaving does not matter.
func EventSources() []string {
	return []string{events.StreamDirectories, events.StreamInstances, events.StreamNotifications}
}

// EventDeriver derives lifecycle events from the facts of one stream, in stream order. It is deterministic: the same
// facts give the same events in any notifier at any time.
type EventDeriver struct {
	names    map[events.DirectoryID]events.DirectoryName
	requests map[string]events.Fact // not acknowledged, by operation
	rejected rejections
	// quorumless are the directories whose masters have no quorum.
	quorumless map[events.DirectoryID]bool
}

// NewEventDeriver returns a deriver for the start of a stream.
func NewEventDeriver() *EventDeriver {
	return &EventDeriver{
		names:      map[events.DirectoryID]events.DirectoryName{},
		requests:   map[string]events.Fact{},
		quorumless: map[events.DirectoryID]bool{},
	}
}

// Derive applies the fact at the sequence seq of a stream, and returns the lifecycle events that follow from it. Each
// event names that fact as its cause. If the fact is a snapshot, the deriver starts again from the facts in the
// snapshot. Facts from before the snapshot began then yield no events, because policy completes a snapshot only after
// their events have been published.
func (d *EventDeriver) Derive(stream string, seq uint64, fact events.Fact) (all []events.LifecycleNoted) {
	from := seq
	if snapshot, ok := fact.(*events.StreamSnapshot); ok {
		*d = *NewEventDeriver()
		from = snapshot.Begun
	}
	for seq, fact := range events.Expand(seq, fact) {
		for part, event := range d.Next(fact) {
			if seq >= from {
				event.Cause = &events.Cause{Stream: stream, Sequence: seq, Part: part}
				all = append(all, event)
			}
		}
	}
	return all
}

// Next applies one fact and returns its events, in a fixed order. It leaves their field Cause empty, which
// [EventDeriver.Derive] fills in.
func (d *EventDeriver) Next(fact events.Fact) []events.LifecycleNoted {
	switch f := fact.(type) {
	case *events.InstanceAdded:
		return one(instanceEvent(events.InstanceJoined, f.Node, f.Service, "incarnation "+f.Incarnation, f.At))
	case *events.InstanceRemoved:
		what := events.InstanceLost
		if f.Reason == reasonLeft {
			what = events.InstanceLeft
		}
		return one(instanceEvent(what, f.Node, f.Service, "incarnation "+f.Incarnation, f.At))
	case *events.StreamSnapshotBegun:
		// A notifier that starts at this snapshot knows no earlier rejections. Forget them here too, so that both derive
		// the same events.
		d.rejected = rejections{}
		return one(events.LifecycleNoted{Node: f.Node, What: events.CompactionBegan, With: f.Stream, At: f.At})
	case *events.AcquireRequested:
		d.requests[f.Operation] = f
	case *events.ReleaseRequested:
		d.requests[f.Operation] = f
	case *events.AcquireAcknowledged:
		return d.onAcquireAck(f)
	case *events.ReleaseAcknowledged:
		return d.onReleaseAck(f)
	}
	return d.onDirectoryFact(fact)
}

func one(event events.LifecycleNoted) []events.LifecycleNoted { return []events.LifecycleNoted{event} }

func instanceEvent(what events.Lifecycle, node, service, detail string, at events.Instant) events.LifecycleNoted {
	return events.LifecycleNoted{Node: node, What: what, With: service, Detail: detail, At: at}
}

// onDirectoryFact returns the events for a fact of DIRECTORIES.
func (d *EventDeriver) onDirectoryFact(fact events.Fact) []events.LifecycleNoted {
	switch f := fact.(type) {
	case *events.DirectoryCreated:
		d.names[f.Directory] = events.DirectoryName{Pool: f.Pool, Path: f.Path}
		return one(d.directoryEvent(f.Directory, f.Pool, events.Created, "", f.At))
	case *events.DirectoryTracked:
		d.names[f.Directory] = events.DirectoryName{Pool: f.Pool, Path: f.Path}
		return one(d.directoryEvent(f.Directory, f.Pool, events.Tracked, "", f.At))
	case *events.DirectoryRenamed:
		d.names[f.Directory] = events.DirectoryName{Pool: f.Pool, Path: f.Path}
	case *events.ResyncRequested:
		detail := "what only the copy here has is given up"
		if f.KeepRefused {
			detail = "what only the copy here has is kept as images of their own"
		}
		return one(d.directoryEvent(f.Directory, f.Pool, events.ResyncAsked, detail, f.At))
	case *events.DirectoryMapped:
		if f.TakeOver != nil {
			detail := "from node " + f.TakeOver.From + ", which is " + string(f.TakeOver.Why)
			event := d.directoryEvent(f.Directory, f.Pool, events.TakenOver, detail, f.At)
			event.Node = f.Node
			return one(event)
		}
	case *events.DrillRecorded:
		return one(drillEvent(f))
	case *events.QuorumChanged:
		return d.onQuorumChanged(f)
	case *events.DirectoryForgotten:
		delete(d.quorumless, f.Directory)
		event := d.directoryEvent(f.Directory, f.Pool, events.Removed, "", f.At)
		delete(d.names, f.Directory)
		return one(event)
	}
	return nil
}

// drillEvent returns the event for the beginning or the result of a drill.
func drillEvent(f *events.DrillRecorded) events.LifecycleNoted {
	event := events.LifecycleNoted{What: events.DrillBegan, With: f.Plan, At: f.At}
	if f.Deadline == 0 && f.Last != nil { // Deadline is set only while a drill runs
		event.What = events.DrillFailed
		event.Detail = overview.DrillOutcome(*f.Last)
		if f.Last.Passed {
			event.What = events.DrillPassed
		}
	}
	return event
}

// onQuorumChanged returns one event when a directory loses its quorum, and one when the quorum returns. A new reason
// for a quorum that is already lost has no event.
func (d *EventDeriver) onQuorumChanged(f *events.QuorumChanged) []events.LifecycleNoted {
	lost := f.Outcome != events.OutcomeAgreed
	if lost == d.quorumless[f.Directory] {
		return nil
	}
	d.quorumless[f.Directory] = lost
	if lost {
		return one(d.directoryEvent(f.Directory, f.Pool, events.QuorumLost, string(f.Outcome)+": "+f.Reason, f.At))
	}
	return one(d.directoryEvent(f.Directory, f.Pool, events.QuorumRestored, "", f.At))
}

func (d *EventDeriver) directoryEvent(
	id events.DirectoryID, pool string, what events.Lifecycle, detail string, at events.Instant,
) events.LifecycleNoted {
	return events.LifecycleNoted{Directory: id, Pool: pool, Path: d.names[id].Path, What: what, Detail: detail, At: at}
}

// onAcquireAck returns the lifecycle events for a node's reply to an acquire request: the directory was assigned, and
// perhaps promoted. A refusal has no events. Nor has the acquire of a standby's seat, because subscribers would mistake
// its event for a move of the directory. A reply that matches no pending request is reported as rejected.
func (d *EventDeriver) onAcquireAck(f *events.AcquireAcknowledged) []events.LifecycleNoted {
	r, requested := d.requests[f.Operation].(*events.AcquireRequested)
	if !requested || r.Assignment != f.Assignment {
		return d.reject(f.Assignment, f.At)
	}
	delete(d.requests, f.Operation)
	d.rejected.recordAccepted(f.Operation)
	if f.Code != "" || f.Copy {
		return nil
	}
	event := events.LifecycleNoted{
		Directory: f.Directory, Pool: r.Pool, Path: r.Path, Node: f.Node, What: events.Assigned, Mark: f.Mark,
		Detail: "as " + string(f.Role), At: f.At,
	}
	if r.Promote == "" {
		return one(event)
	}
	promoted := event
	promoted.What = events.Promoted
	promoted.Detail = "orderly"
	if r.Promote == events.TagForced {
		promoted.Detail = "forced"
	}
	return []events.LifecycleNoted{event, promoted}
}

// onReleaseAck returns the events for an acknowledged release. There are none for a failed release, a standby's seat,
// or the discard of an old copy.
func (d *EventDeriver) onReleaseAck(f *events.ReleaseAcknowledged) []events.LifecycleNoted {
	r, requested := d.requests[f.Operation].(*events.ReleaseRequested)
	if !requested || r.Assignment != f.Assignment {
		return d.reject(f.Assignment, f.At)
	}
	delete(d.requests, f.Operation)
	d.rejected.recordAccepted(f.Operation)
	if f.Code != "" || f.Copy || r.Discard {
		return nil
	}
	event := events.LifecycleNoted{
		Directory: f.Directory, Pool: r.Pool, Path: r.Path, Node: f.Node, What: events.Released, Mark: f.Mark,
		Detail: strings.Join(releaseDetails(f, r), ", "), At: f.At,
	}
	if !r.Demote {
		return one(event)
	}
	demoted := event
	demoted.What = events.Demoted
	demoted.Detail = ""
	return []events.LifecycleNoted{event, demoted}
}

// releaseDetails describes how a node has released a directory.
func releaseDetails(f *events.ReleaseAcknowledged, r *events.ReleaseRequested) []string {
	detail := []string{"as " + string(f.Role)}
	if r.Remove {
		detail = append(detail, "copy deleted")
	}
	if !f.Quiesced {
		detail = append(detail, "not quiesced")
	}
	return detail
}

const (
	// rejectedMax is how many consecutive rejected acknowledgements each produce an event. After that only the 32nd, 64th,
	// … do, so that a flood in one stream does not spread to another.
	rejectedMax = 16
	// answeredMax is how many operations are remembered to distinguish a duplicate acknowledgement from an unrequested
	// one.
	answeredMax = 1024
)

// rejections counts consecutive acknowledgements that changed nothing.
type rejections struct {
	count    uint
	answered []string // operations, oldest first
}

// recordAccepted notes that the acknowledgement of an operation was accepted. That resets the count of consecutive
// rejected acknowledgements. The operation is remembered, so that a later duplicate can be recognized.
func (r *rejections) recordAccepted(operation string) {
	r.count = 0
	r.answered = append(r.answered, operation)
	if len(r.answered) > 2*answeredMax {
		r.answered = slices.Clone(r.answered[answeredMax:])
	}
}

// reject counts an acknowledgement that matches no pending request, and returns an event that says why it was rejected.
// After rejectedMax consecutive rejections, only each count that is a power of two gets an event, so that a flood of
// acknowledgements does not become a flood of events.
func (d *EventDeriver) reject(a events.Assignment, at events.Instant) []events.LifecycleNoted {
	d.rejected.count++
	inARow := d.rejected.count
	isPowerOfTwo := bits.OnesCount(inARow) <= 1
	if inARow > rejectedMax && !isPowerOfTwo {
		return nil
	}

	event := events.LifecycleNoted{What: events.AcknowledgementRejected, At: at}
	why := "it was not requested"
	requested, name := requestOf(d.requests[a.Operation])
	switch {
	case requested.Operation != "":
		event.Directory = requested.Directory
		event.Pool = name.Pool
		event.Path = name.Path
		why = "it does not repeat what was asked"
	case slices.Contains(d.rejected.answered, a.Operation):
		why = "it was answered already"
	}
	event.Node = requested.Node
	event.Detail = shorten(fmt.Sprintf("operation %q of node %q, directory %q, epoch %d: %s", a.Operation, a.Node, a.Directory, a.Epoch, why))
	if inARow > rejectedMax {
		event.Detail = fmt.Sprintf("%d in a row, the last: %s", inARow, event.Detail)
	}
	return one(event)
}

// requestOf returns the assignment and directory of a request, or zero values for any other fact.
func requestOf(request events.Fact) (events.Assignment, events.DirectoryName) {
	switch r := request.(type) {
	case *events.AcquireRequested:
		return r.Assignment, events.DirectoryName{Pool: r.Pool, Path: r.Path}
	case *events.ReleaseRequested:
		return r.Assignment, events.DirectoryName{Pool: r.Pool, Path: r.Path}
	}
	return events.Assignment{}, events.DirectoryName{}
}
