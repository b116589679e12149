package notifier

import (
	"fmt"
	"math/bits"
	"slices"
	"strings"

	"tidemark/events"
)

// TurnSources lists the streams whose facts turns are derived from. Each stream is
// enough for its own turns, so it does not matter how they interleave.
func TurnSources() []string {
	return []string{events.StreamDirectories, events.StreamInstances, events.StreamNotifications}
}

// Turns makes notes of the facts of one stream, in the order of that stream: what
// listeners are told of what the site has decided and done. The same facts give the
// same notes, whoever makes them and whenever.
type Turns struct {
	names    map[events.DirectoryID]events.DirectoryName
	requests map[string]events.Fact // not acknowledged, by operation
	rejected rejections
	// quorumless are the directories whose masters agree on nothing.
	quorumless map[events.DirectoryID]bool
}

// NewTurns returns the state before the first fact of a stream.
func NewTurns() *Turns {
	return &Turns{names: map[events.DirectoryID]events.DirectoryName{}, requests: map[string]events.Fact{}, quorumless: map[events.DirectoryID]bool{}}
}

// Next adds one fact and returns the turns that it is, without their causes: none, one,
// or several in a fixed order.
func (t *Turns) Next(fact events.Fact) []events.LifecycleNoted {
	switch f := fact.(type) {
	case *events.InstanceAdded:
		return one(instanceTurn(events.InstanceJoined, f.Node, f.Service, "incarnation "+f.Incarnation, f.At))
	case *events.InstanceRemoved:
		what := events.InstanceLost
		if f.Reason == reasonLeft {
			what = events.InstanceLeft
		}
		return one(instanceTurn(what, f.Node, f.Service, "incarnation "+f.Incarnation, f.At))
	case *events.AcquireRequested:
		t.requests[f.Operation] = f
	case *events.ReleaseRequested:
		t.requests[f.Operation] = f
	case *events.AcquireAcknowledged:
		return t.acquired(f)
	case *events.ReleaseAcknowledged:
		return t.released(f)
	}
	return t.ofDirectory(fact)
}

func one(turn events.LifecycleNoted) []events.LifecycleNoted { return []events.LifecycleNoted{turn} }

func instanceTurn(what events.Lifecycle, node, service, detail string, at events.Instant) events.LifecycleNoted {
	return events.LifecycleNoted{Node: node, What: what, With: service, Detail: detail, At: at}
}

// ofDirectory is what the facts of DIRECTORIES mean for listeners.
func (t *Turns) ofDirectory(fact events.Fact) []events.LifecycleNoted {
	switch f := fact.(type) {
	case *events.DirectoryCreated:
		t.names[f.Directory] = events.DirectoryName{Pool: f.Pool, Path: f.Path}
		return one(t.about(f.Directory, f.Pool, events.Created, "", f.At))
	case *events.DirectoryTracked:
		t.names[f.Directory] = events.DirectoryName{Pool: f.Pool, Path: f.Path}
		return one(t.about(f.Directory, f.Pool, events.Tracked, "", f.At))
	case *events.ResyncRequested:
		detail := "what only the copy here has is given up"
		if f.KeepRefused {
			detail = "what only the copy here has is kept as images of their own"
		}
		return one(t.about(f.Directory, f.Pool, events.ResyncAsked, detail, f.At))
	case *events.DirectoryMapped:
		if f.TakeOver != nil {
			turn := t.about(f.Directory, f.Pool, events.TakenOver, "from node "+f.TakeOver.From+", which is "+string(f.TakeOver.Why), f.At)
			turn.Node = f.Node
			return one(turn)
		}
	case *events.QuorumChanged:
		return t.ofQuorum(f)
	case *events.DirectoryForgotten:
		delete(t.quorumless, f.Directory)
		turn := t.about(f.Directory, f.Pool, events.Removed, "", f.At)
		delete(t.names, f.Directory)
		return one(turn)
	}
	return nil
}

// ofQuorum tells once that a quorum is lost, however the reason changes, and once that it is back.
func (t *Turns) ofQuorum(f *events.QuorumChanged) []events.LifecycleNoted {
	lost := f.Outcome != events.OutcomeAgreed
	if lost == t.quorumless[f.Directory] {
		return nil
	}
	if t.quorumless[f.Directory] = lost; lost {
		return one(t.about(f.Directory, f.Pool, events.QuorumLost, string(f.Outcome)+": "+f.Reason, f.At))
	}
	return one(t.about(f.Directory, f.Pool, events.QuorumRestored, "", f.At))
}

func (t *Turns) about(id events.DirectoryID, pool string, what events.Lifecycle, detail string, at events.Instant) events.LifecycleNoted {
	return events.LifecycleNoted{Directory: id, Pool: pool, Path: t.names[id].Path, What: what, Detail: detail, At: at}
}

// acquired is an acquire that a node answered: a refused one is no turn. Nor is a copy's, which
// listeners would take for a move of the directory.
func (t *Turns) acquired(f *events.AcquireAcknowledged) []events.LifecycleNoted {
	r, asked := t.requests[f.Operation].(*events.AcquireRequested)
	if !asked || r.Assignment != f.Assignment {
		return t.reject(f.Assignment, f.At)
	}
	delete(t.requests, f.Operation)
	t.rejected.accepted(f.Operation)
	if f.Code != "" || f.Copy {
		return nil
	}
	turn := events.LifecycleNoted{
		Directory: f.Directory, Pool: r.Pool, Path: r.Path, Node: f.Node, What: events.Assigned, Mark: f.Mark,
		Detail: "as " + string(f.Role), At: f.At,
	}
	if r.Promote == "" {
		return one(turn)
	}
	promoted := turn
	promoted.What, promoted.Detail = events.Promoted, "orderly"
	if r.Promote == events.TagForced {
		promoted.Detail = "forced"
	}
	return []events.LifecycleNoted{turn, promoted}
}

// released is a release that a node answered.
func (t *Turns) released(f *events.ReleaseAcknowledged) []events.LifecycleNoted {
	r, asked := t.requests[f.Operation].(*events.ReleaseRequested)
	if !asked || r.Assignment != f.Assignment {
		return t.reject(f.Assignment, f.At)
	}
	delete(t.requests, f.Operation)
	t.rejected.accepted(f.Operation)
	if f.Code != "" || f.Copy || r.Discard {
		return nil
	}
	turn := events.LifecycleNoted{
		Directory: f.Directory, Pool: r.Pool, Path: r.Path, Node: f.Node, What: events.Released, Mark: f.Mark,
		Detail: strings.Join(released(f, r), ", "), At: f.At,
	}
	if !r.Demote {
		return one(turn)
	}
	demoted := turn
	demoted.What, demoted.Detail = events.Demoted, ""
	return []events.LifecycleNoted{turn, demoted}
}

// released says how a node has let go.
func released(f *events.ReleaseAcknowledged, r *events.ReleaseRequested) []string {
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
	// rejectedMax is how many acknowledgements in a row are each told of as rejected; of more,
	// only the 32nd, the 64th and so on are: who floods the log is not helped to flood another.
	rejectedMax = 16
	// answeredMax is how many operations are remembered to tell a late answer from one that
	// nobody asked for.
	answeredMax = 1024
)

// rejections counts the acknowledgements in a row that changed nothing.
type rejections struct {
	count    uint
	answered []string // operations, oldest first
}

func (r *rejections) accepted(operation string) {
	r.count = 0
	if r.answered = append(r.answered, operation); len(r.answered) > 2*answeredMax {
		r.answered = slices.Clone(r.answered[answeredMax:])
	}
}

// reject is an acknowledgement in the log that does not repeat a request which waits for it.
func (t *Turns) reject(a events.Assignment, at events.Instant) []events.LifecycleNoted {
	t.rejected.count++
	if n := t.rejected.count; n > rejectedMax && bits.OnesCount(n) > 1 {
		return nil
	}
	turn := events.LifecycleNoted{What: events.AcknowledgementRejected, At: at}
	why := "nobody asked for it"
	asked, name := askedOf(t.requests[a.Operation])
	switch {
	case asked.Operation != "":
		turn.Directory, turn.Pool, turn.Path = asked.Directory, name.Pool, name.Path
		why = "it does not repeat what was asked"
	case slices.Contains(t.rejected.answered, a.Operation):
		why = "it was answered already"
	}
	turn.Node = asked.Node
	turn.Detail = shorten(fmt.Sprintf("operation %q of node %q, directory %q, epoch %d: %s", a.Operation, a.Node, a.Directory, a.Epoch, why))
	if n := t.rejected.count; n > rejectedMax {
		turn.Detail = fmt.Sprintf("%d in a row, the last: %s", n, turn.Detail)
	}
	return one(turn)
}

// askedOf returns what a request asks for, nothing if it is none.
func askedOf(request events.Fact) (events.Assignment, events.DirectoryName) {
	switch r := request.(type) {
	case *events.AcquireRequested:
		return r.Assignment, events.DirectoryName{Pool: r.Pool, Path: r.Path}
	case *events.ReleaseRequested:
		return r.Assignment, events.DirectoryName{Pool: r.Pool, Path: r.Path}
	}
	return events.Assignment{}, events.DirectoryName{}
}
