package monitor

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/condition"
	"tidemark/internal/status/overview"
)

const (
	// subjectsMax bounds the series and the open problems of one condition.
	subjectsMax = 100
	// settlesMax bounds the wait before a problem begins, in units of Timeouts.Settle.
	settlesMax = 30
	// foreignSettles is the wait, in the same unit, before a problem is ended that another live node began.
	foreignSettles = 60
	// textMax bounds a message or a remedy in an event.
	textMax = 2000
)

// problem identifies a condition of a subject.
type problem struct {
	condition condition.Name
	subject   string
}

func problemOf(w overview.Warning) problem { return problem{w.Condition, w.What} }

func compareProblems(a, b problem) int {
	return cmp.Or(cmp.Compare(a.condition, b.condition), cmp.Compare(a.subject, b.subject))
}

// finding is a problem that every assessment has found since some time.
type finding struct {
	overview.Warning
	since time.Time
}

// openProblem is a problem that has begun in LIFECYCLE.
type openProblem struct {
	began events.LifecycleNoted
	// absent is since when every assessment has covered it and not found it, or zero.
	absent time.Time
}

// warning rebuilds the problem's warning from the event with which it began.
func (o openProblem) warning() overview.Warning {
	note := o.began.Condition
	directory := ""
	if o.began.Pool != "" {
		directory = events.DirectoryName{Pool: o.began.Pool, Path: o.began.Path}.String()
	}
	return overview.Recorded(condition.Name(note.Name), note.Subject, prose.Plain(note.Message), prose.Plain(note.Do)).
		In(directory, o.began.Directory)
}

// tracker decides which problems hold, and which events are due. It does no I/O.
type tracker struct {
	node   string
	settle time.Duration

	assessed time.Time // when the last assessment ended, whether or not it succeeded
	alive    []api.Instance
	found    map[problem]finding
	open     map[problem]openProblem
}

func newTracker(node string, settle time.Duration) *tracker {
	return &tracker{node: node, settle: settle, found: map[problem]finding{}, open: map[problem]openProblem{}}
}

// observe records the warnings, the worst first, that an assessment of the site has found. It notes since when each
// problem has been present. For each open problem, whose beginning is published and whose end is not, it notes since
// when the problem has been absent. covers reports whether the assessment would have found a given warning. If it would
// not, as when a node has not answered, the problem does not count as absent.
func (t *tracker) observe(at time.Time, warnings []overview.Warning, covers func(overview.Warning) bool) {
	found := make(map[problem]finding, len(warnings))
	for _, w := range warnings {
		p := problemOf(w)
		if _, twice := found[p]; !twice {
			found[p] = finding{Warning: w, since: cmp.Or(t.found[p].since, at)}
		}
	}
	t.assessed = at
	t.found = found
	for p, o := range t.open {
		if _, holds := found[p]; holds || !covers(o.warning()) {
			o.absent = time.Time{}
		} else {
			o.absent = cmp.Or(o.absent, at)
		}
		t.open[p] = o
	}
}

// evolve updates the set of open problems, which have begun and not ended, with an event of the stream LIFECYCLE. It
// ignores events about conditions that only a later release knows, because this release cannot assess them.
func (t *tracker) evolve(event events.LifecycleNoted) {
	if event.Condition == nil {
		return
	}
	p := problem{condition.Name(event.Condition.Name), event.Condition.Subject}
	switch {
	case p.condition.Row().Alert == "": // this release does not know the condition
	case event.What == events.ConditionBegan:
		t.open[p] = openProblem{began: event}
	case event.What == events.ConditionEnded:
		delete(t.open, p)
		// Another monitor may have ended the problem on newer evidence than this monitor has. So if the problem is still
		// found here, the wait before it begins again starts over.
		if f, holds := t.found[p]; holds {
			t.found[p] = finding{Warning: f.Warning, since: t.assessed}
		}
	}
}

// next returns the next event to publish about a problem of the site, or nil. An end is due once an open problem has
// been absent for long enough, and a beginning once a new problem has been present for long enough. Ends come first,
// because only subjectsMax problems of one condition may be open at a time.
func (t *tracker) next() *events.LifecycleNoted {
	opened := map[condition.Name]int{}
	for _, p := range slices.SortedFunc(maps.Keys(t.open), compareProblems) {
		o := t.open[p]
		if !o.absent.IsZero() && t.assessed.Sub(o.absent) >= t.endDelay(o) {
			event := o.began
			event.What = events.ConditionEnded
			event.Node = t.node
			event.At = events.InstantOf(t.assessed)
			event.Detail = p.subject + ": no longer holds: " + event.Condition.Message
			return &event
		}
		opened[p.condition]++
	}

	var due []problem
	delays := t.beginDelays()
	for p, f := range t.found {
		_, isOpen := t.open[p]
		settled := t.assessed.Sub(f.since) >= delays[p.condition]
		if !isOpen && settled && opened[p.condition] < subjectsMax {
			due = append(due, p)
		}
	}
	if len(due) == 0 {
		return nil
	}
	first := slices.MinFunc(due, compareProblems)
	return t.beginning(t.found[first].Warning)
}

// beginDelays returns, for each condition, how long it must last before an event says that it has begun. That is one
// Timeouts.Settle for each minute that the condition's Prometheus alert waits, but at least one and at most settlesMax.
func (t *tracker) beginDelays() map[condition.Name]time.Duration {
	delays := map[condition.Name]time.Duration{}
	for _, c := range condition.All() {
		settles := min(max(c.For/time.Minute, 1), settlesMax)
		delays[c.Name] = t.settle * settles
	}
	return delays
}

// endDelay returns how long a problem must be absent before an event says that it has ended. The delay is much longer
// if another node published the problem's beginning and is still alive. That node's monitor may still see the problem,
// as when a peer is unreachable from that node only.
func (t *tracker) endDelay(o openProblem) time.Duration {
	if by := o.began.Node; by != t.node && slices.ContainsFunc(t.alive, func(i api.Instance) bool { return i.Node == by }) {
		return t.settle * foreignSettles
	}
	return t.settle
}

// beginning returns the lifecycle event which says that the problem described by a warning has begun.
func (t *tracker) beginning(w overview.Warning) *events.LifecycleNoted {
	note := &events.ConditionNote{
		Name: string(w.Condition), Subject: w.What, Severity: string(w.Severity),
		Message: shorten(w.Message.String()), Do: shorten(cmp.Or(w.Do.String(), w.Condition.Row().Do)),
	}
	event := &events.LifecycleNoted{
		Node: t.node, What: events.ConditionBegan, With: note.Name, Condition: note,
		Detail: w.What + ": " + note.Message + ". What to do: " + note.Do, At: events.InstantOf(t.assessed),
	}
	if name, err := events.ParseDirectory(w.Directory); err == nil {
		event.Directory = w.ID
		event.Pool = name.Pool
		event.Path = name.Path
	}
	return event
}

func shorten(text string) string {
	if runes := []rune(text); len(runes) > textMax {
		return string(runes[:textMax]) + "…"
	}
	return text
}

// holding returns the problems that count as present. Those are the problems that the last assessment found, and the
// problems that have begun earlier and that it could not check. The oldest come first, so that the metrics, which
// export only a limited number, show the same problems from one scrape to the next.
func (t *tracker) holding() []finding {
	all := slices.Collect(maps.Values(t.found))
	for p, o := range t.open {
		if _, found := t.found[p]; !found && o.absent.IsZero() {
			all = append(all, finding{Warning: o.warning(), since: o.began.At.Time()})
		}
	}
	slices.SortFunc(all, func(a, b finding) int {
		return cmp.Or(a.since.Compare(b.since), compareProblems(problemOf(a.Warning), problemOf(b.Warning)))
	})
	return all
}
