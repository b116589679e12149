package notify

import (
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/cespare/xxhash/v2"

	"tidemark/internal/status/condition"
	"tidemark/internal/status/overview"
)

const (
	// beginMargin is added to the delay of a condition's alert, so that an outage of a minute sends nothing.
	beginMargin = 30 * time.Second
	// gapMax exceeds the time between two assessments. After a longer gap the process was paused, and saw nothing.
	gapMax = time.Minute
)

// key identifies a cause over time. A cause of directories has no subject, because their set changes while it lasts.
type key struct {
	Condition condition.Name `json:"condition"`
	Subject   string         `json:"subject,omitempty"`
}

func keyOf(w overview.Warning) key {
	if w.Directory != "" {
		return key{Condition: w.Condition}
	}
	return key{w.Condition, w.What}
}

// finding has the causes with one key, the worst first.
type finding struct {
	key
	causes []overview.Cause
	// aspects are the ways in which it holds. One that a receiver has not been told is news.
	aspects []aspect
}

// aspect identifies a reason for a finding, or its extent. Records store it.
type aspect string

func aspectOf(values ...any) aspect {
	return aspect(strconv.FormatUint(xxhash.Sum64String(fmt.Sprintln(values...)), 36))
}

// aspectsOf returns the aspects of a problem: hashes of the ways in which it holds. An aspect that a receiver has not
// been told about causes another message. Each distinct reason of a warning is an aspect. So is each pool in which the
// problem affects all primaries or all replicas. If the problem has a subject, such as a node, each further warning
// about that subject is an aspect too, as when another service of the node fails.
func aspectsOf(f finding, s overview.Survey) (all []aspect) {
	var warnings []overview.Warning
	var directories []string
	for _, c := range f.causes {
		warnings = append(warnings, c.Warnings...)
		directories = append(directories, c.Directories...)
	}
	for i, w := range warnings {
		all = append(all, aspectOf("reason", w.Reason))
		if f.Subject != "" {
			all = append(all, aspectOf("warning", i))
		}
	}
	for _, side := range s.WholeSides(directories) {
		all = append(all, aspectOf("whole", side.Pool, side.Primary))
	}
	slices.Sort(all)
	all = slices.Compact(all)
	return all[:min(len(all), aspectsMax)]
}

// sign is an aspect of one finding.
type sign struct {
	key
	aspect aspect
}

// findingsOf returns the problems of an assessment that people are told about, the worst first. Causes with the same
// condition and subject form one problem, a finding. Causes that are merely informational are left out.
func findingsOf(a overview.Assessment) (all []finding) {
	at := map[key]int{}
	for _, c := range a.Survey.Causes(a.Warnings) {
		if c.Rank == condition.Noted {
			continue
		}
		k := keyOf(c.Warnings[0])
		if _, known := at[k]; !known {
			at[k] = len(all)
			all = append(all, finding{key: k})
		}
		all[at[k]].causes = append(all[at[k]].causes, c)
	}
	for i, f := range all {
		all[i].aspects = aspectsOf(f, a.Survey)
	}
	return all
}

func (f finding) critical() bool { return f.causes[0].Rank.Critical() }

// delay returns how long the problem must hold before a message reports it. That is beginMargin longer than the
// Prometheus alert of its condition waits. If the problem has warnings of several conditions, the warning that gives it
// its severity decides.
func (f finding) delay() time.Duration {
	c := f.causes[0]
	all := slices.Concat(c.Warnings, c.Consequences)
	worst := slices.IndexFunc(all, func(w overview.Warning) bool { return w.Severity == c.Severity })
	return all[worst].Condition.Row().For + beginMargin
}

// directories returns the sorted names of the directories that the problem's warnings are about. The list includes ""
// if a warning is not about a directory, so it is never empty.
func (f finding) directories() (names []string) {
	for _, c := range f.causes {
		for _, w := range c.Warnings {
			names = append(names, w.Directory)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// view is what one notifier has seen for one receiver. The durations that it counts do not depend on the wall clock.
type view struct {
	receiver string // its name

	at       time.Time     // of the last assessment
	watched  time.Duration // since the first, without gaps
	survey   overview.Survey
	findings []finding
	// held grows while a cause is found, and shrinks half as fast while it is not. So a cause that holds most of the time
	// is told, even if it never lasts long.
	held map[key]time.Duration
	// unbroken has the time for which each finding has held without a break.
	unbroken map[key]time.Duration
	// lasted has the same for each of their aspects.
	lasted map[sign]time.Duration
	// absent has the time for which each open entry has provably not held.
	absent map[key]time.Duration
	// spread has the directories in which each open entry was last found.
	spread map[key][]string
	// seen has when each entry was last found, perhaps as the consequence of another cause.
	seen map[key]time.Time
}

// observe updates the view with a new assessment of the site: which problems (findings) hold now, and for how long each
// has held. entries are the problems in the receiver's record. For each open entry without a finding, observe counts
// how long it has provably been absent.
func (v *view) observe(a overview.Assessment, entries []entry) {
	step := a.At.Sub(v.at)
	if step > gapMax { // this is the first assessment, or the process was paused: the time in between does not count
		step = 0
	}
	v.at = a.At
	v.watched += step
	v.find(a)

	// Each map is built again, so a problem that is no longer found drops out. The exception is held, where its time
	// shrinks half as fast as it grew. So a problem that holds most of the time is told, even if it never lasts long.
	held := map[key]time.Duration{}
	unbroken := map[key]time.Duration{}
	for k, before := range v.held {
		if before > step/2 {
			held[k] = before - step/2
		}
	}
	absent := map[key]time.Duration{}
	spread := map[key][]string{}
	lasted := map[sign]time.Duration{}
	for _, f := range v.findings {
		for _, aspect := range f.aspects {
			s := sign{key: f.key, aspect: aspect}
			lasted[s] = v.lasted[s] + step
		}
		spread[f.key] = f.directories()
		unbroken[f.key] = v.unbroken[f.key] + step
		held[f.key] = min(v.held[f.key]+step, f.delay())
	}

	// An open entry without a finding counts as absent only if the assessment proves that.
	for _, e := range entries {
		if !e.isOpen() || spread[e.key] != nil {
			continue
		}
		spread[e.key] = v.spread[e.key]
		if !e.mayHold(a, spread[e.key]) {
			absent[e.key] = v.absent[e.key] + step
		}
	}

	v.held = held
	v.unbroken = unbroken
	v.absent = absent
	v.spread = spread
	v.lasted = lasted
	v.seen = v.seenAfter(a, entries)
}

// seenAfter returns, for each problem in a receiver's record, when an assessment last had a warning for it, taking the
// new assessment a into account. The result is the next value of [view.seen].
func (v *view) seenAfter(a overview.Assessment, entries []entry) map[key]time.Time {
	seen := map[key]time.Time{}
	for _, e := range entries {
		seen[e.key] = v.seen[e.key]
		if e.isAmong(a.Warnings) {
			seen[e.key] = a.At
		}
	}
	return seen
}

// absence returns for how long the problem of an open entry has provably been absent. The entry may record an earlier
// start of that absence, from before this notifier started. That earlier time counts only once this notifier has itself
// seen the problem absent for a short while.
func (v *view) absence(e entry) time.Duration {
	own := v.absent[e.key]
	if e.Gone.IsZero() || own < endDelay(0)-beginMargin {
		return own
	}
	return max(own, v.at.Sub(e.Gone))
}

// find sets the view's findings, the problems to tell this receiver about, from an assessment. It leaves out two
// problems. One is that messages to this very receiver fail, which the receiver learns from the summary that it gets
// once they work again. The other is a failing heartbeat while the heartbeat is deliberately not being called, because
// its last error may be long outdated.
func (v *view) find(a overview.Assessment) {
	v.survey = a.Survey
	v.findings = slices.DeleteFunc(findingsOf(a), func(f finding) bool {
		ownFailure := f.key == key{Condition: condition.NotifyFailing, Subject: v.receiver}
		heartbeatHeldBack := f.Condition == condition.HeartbeatFailing && heldBack(a.Warnings) != ""
		return ownFailure || heartbeatHeldBack
	})
}

func (v *view) isSettled(f finding) bool { return v.held[f.key] >= f.delay() }
