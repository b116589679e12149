package notify

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"tidemark/internal/status/condition"
	"tidemark/internal/status/overview"
)

const (
	reminderInterval = 24 * time.Hour
	// spreadInterval is the least time between a message and one that only says that a cause has spread.
	spreadInterval = time.Hour
	// An aspect that was told before, and then replaced, must last for relapseDelay unless no message was sent for
	// relapseInterval. So two that alternate do not flood.
	relapseDelay    = 15 * time.Minute
	relapseInterval = 6 * time.Hour
	// aftermathTimeout is how long an end waits for other causes to end or to settle, such as the lag after an outage.
	aftermathTimeout = 10 * time.Minute
	// endedRetention is how long the return of a cause counts as flapping.
	endedRetention = 12 * time.Hour

	// These keep a record far below the size of a NATS message.
	endedMax       = 50
	directoriesMax = 100
	aspectsMax     = 50
	textRunesMax   = 300
)

// endDelay returns how long a cause must be absent before its end is told, by how often it has returned.
func endDelay(returns int) time.Duration {
	delays := []time.Duration{time.Minute, 15 * time.Minute, 2 * time.Hour, 6 * time.Hour}
	return delays[min(max(returns, 0), len(delays)-1)]
}

// record is what a receiver has been told, and is still to be told. Notifiers store and exchange it, so only add to it.
type record struct {
	// Deliveries counts the messages. It outranks Version, which a node that is cut off raises with each failed attempt.
	Deliveries uint64    `json:"deliveries"`
	Version    uint64    `json:"version"`
	Writer     string    `json:"writer"` // the node that made this version
	Entries    []entry   `json:"entries,omitempty"`
	Sent       time.Time `json:"sent,omitzero"` // the last message

	// Failures counts the attempts since FailingSince, and Error is that of the last.
	Failures     uint      `json:"failures,omitempty"`
	FailingSince time.Time `json:"failing_since,omitzero"`
	Error        string    `json:"error,omitempty"`
}

// entry is a cause in a record.
type entry struct {
	key
	What    string `json:"what"`
	Message string `json:"message"`
	// Directories are the first of [finding.directories], and Critical counts them all if the cause is critical.
	Directories []string `json:"directories"`
	Critical    int      `json:"critical,omitempty"`
	// Aspects are those that the last news about it had, and Earlier those of the news before. Releases up to 0.5.0 store
	// neither, nor the Headline.
	Aspects  []aspect `json:"aspects,omitempty"`
	Earlier  []aspect `json:"earlier,omitempty"`
	Headline string   `json:"headline,omitempty"`

	// Gone is since when an open cause is provably absent. So the wait for its end outlasts a restart.
	Gone time.Time `json:"gone,omitzero"`

	Began   time.Time `json:"began"`
	Ended   time.Time `json:"ended,omitzero"`
	Returns int       `json:"returns,omitempty"`
	Unsent  bool      `json:"unsent,omitempty"`
}

func (e entry) isOpen() bool { return e.Ended.IsZero() }

// headline returns the words with which the cause was told.
func (e entry) headline() string {
	return cmp.Or(e.Headline, headline(overview.Cause{Condition: e.Condition, What: e.What}, overview.Survey{}))
}

// mayHold reports whether an assessment shows the cause, perhaps as the consequence of another, or cannot tell for one of
// its directories. spread are the directories to which it may have spread since it was told.
func (e entry) mayHold(a overview.Assessment, spread []string) bool {
	if e.Condition == condition.HeartbeatFailing && heldBack(a.Warnings) != "" { // it is not being called
		return true
	}
	if e.isAmong(a.Warnings) {
		return true
	}
	return slices.ContainsFunc(slices.Concat(e.Directories, spread), func(name string) bool {
		w := overview.Recorded(e.Condition, cmp.Or(name, e.Subject), "", "").In(name, "")
		return !a.Covers(w)
	})
}

func (e entry) isAmong(warnings []overview.Warning) bool {
	return slices.ContainsFunc(warnings, func(w overview.Warning) bool { return keyOf(w) == e.key })
}

func (r record) isNewerThan(other record) bool {
	order := cmp.Or(cmp.Compare(r.Deliveries, other.Deliveries), cmp.Compare(r.Version, other.Version), cmp.Compare(r.Writer, other.Writer))
	return order > 0
}

func (r record) index(k key) int {
	return slices.IndexFunc(r.Entries, func(e entry) bool { return e.key == k })
}

func (r record) isOpen(k key) bool {
	i := r.index(k)
	return i >= 0 && r.Entries[i].isOpen()
}

func (r record) hasNews() bool {
	return slices.ContainsFunc(r.Entries, func(e entry) bool { return e.Unsent })
}

// hasPassed reports whether d has passed between since and now. That also holds if since is as far in the future, so that a
// clock that was wrong delays nothing for long.
func hasPassed(d time.Duration, since, now time.Time) bool { return now.Sub(since).Abs() >= d }

// isDue reports whether there is a message to send: news, a summary or a reminder.
func (r record) isDue(now time.Time) bool {
	if r.hasNews() || r.Failures > 0 {
		return true
	}
	return slices.ContainsFunc(r.Entries, entry.isOpen) && hasPassed(reminderInterval, r.Sent, now)
}

// advance returns the record with the beginnings and ends that are due.
func (r record) advance(v *view) (_ record, changed bool) {
	r.Entries = slices.Clone(r.Entries)
	completed := r.completeAspects(v)
	dated := r.dateAbsences(v)
	begins := slices.ContainsFunc(v.findings, func(f finding) bool { return v.isSettled(f) && r.isNews(f, v) })
	if begins {
		r = r.withFindings(v)
	}

	// The causes of one outage end some seconds apart, and their ends are to share a message.
	endsSoon := func(e entry) bool {
		left := endDelay(e.Returns) - v.absence(e)
		return e.isOpen() && v.absent[e.key] > 0 && left > beginMargin && left < endDelay(0)
	}
	var grace time.Duration
	hasUntoldFinding := slices.ContainsFunc(v.findings, func(f finding) bool { return !r.isOpen(f.key) })
	if slices.ContainsFunc(r.Entries, endsSoon) || hasUntoldFinding {
		grace = aftermathTimeout
	}
	ends := slices.ContainsFunc(r.Entries, func(e entry) bool { return e.isOpen() && v.absence(e) >= endDelay(e.Returns)+grace })

	// If a message goes out, an end that is nearly due shares it.
	if begins || ends {
		for i, e := range r.Entries {
			absent := v.absence(e)
			if e.isOpen() && absent >= endDelay(e.Returns)-beginMargin {
				r.Entries[i].Ended = v.at.Add(-absent)
				r.Entries[i].Unsent = true
			}
		}
	}
	r.Entries = r.retained(v.at)
	return r, begins || ends || completed || dated
}

// dateAbsences sets [entry.Gone], and clears it if the cause has returned.
func (r record) dateAbsences(v *view) (changed bool) {
	for i, e := range r.Entries {
		switch {
		case !e.isOpen():
		case e.Gone.IsZero() && v.absent[e.key] > 0:
			r.Entries[i].Gone = v.at.Add(-v.absent[e.key])
			changed = true
		case !e.Gone.IsZero() && v.seen[e.key].After(e.Gone):
			r.Entries[i].Gone = time.Time{}
			changed = true
		}
	}
	return changed
}

// completeAspects gives the open entries of an earlier release the present aspects, so that an upgrade repeats no message.
func (r record) completeAspects(v *view) (changed bool) {
	for _, f := range v.findings {
		if i := r.index(f.key); r.isOpen(f.key) && r.Entries[i].Aspects == nil {
			r.Entries[i].Aspects = f.aspects
			changed = true
		}
	}
	return changed
}

// withFindings returns the record with all findings, settled or not. A message names them all, so each needs an end.
func (r record) withFindings(v *view) record {
	r.Entries = slices.Clone(r.Entries)
	for _, f := range v.findings {
		if r.isNews(f, v) {
			r.Entries = r.opened(f, v)
		}
	}
	return r
}

// isNews reports whether a finding has not been told, or has become worse since.
func (r record) isNews(f finding, v *view) bool {
	if !r.isOpen(f.key) {
		return true
	}
	told := r.Entries[r.index(f.key)]
	quiet := hasPassed(relapseInterval, r.Sent, v.at)
	isNewAspect := func(a aspect) bool { return told.isNews(a, v.lasted[sign{f.key, a}], quiet) }
	if slices.ContainsFunc(f.aspects, isNewAspect) {
		return true
	}
	if !f.critical() {
		return false
	}

	// A critical finding is also news if it was not critical before, or has spread to more directories. An entry names only
	// up to directoriesMax of those, so with more only their number counts.
	names := f.directories()
	untold := slices.ContainsFunc(names, func(name string) bool { return !slices.Contains(told.Directories, name) })
	spread := len(names) > told.Critical || (told.Critical <= directoriesMax && untold)
	return told.Critical == 0 || (spread && hasPassed(spreadInterval, r.Sent, v.at))
}

// isNews reports whether an aspect that has lasted for some time is worth another message. quiet says that no message was
// sent for [relapseInterval].
func (e entry) isNews(a aspect, lasted time.Duration, quiet bool) bool {
	switch {
	case e.Aspects == nil, slices.Contains(e.Aspects, a):
		return false
	case slices.Contains(e.Earlier, a) && !quiet:
		return lasted >= relapseDelay
	}
	return lasted >= beginMargin
}

// opened returns the entries with an unsent one for a finding at their end.
func (r record) opened(f finding, v *view) []entry {
	names := f.directories()
	e := entry{
		key: f.key, What: f.causes[0].What, Message: fmt.Sprintf("%.*s", textRunesMax, f.causes[0].Message),
		Directories: names[:min(len(names), directoriesMax)], Began: v.at.Add(-v.unbroken[f.key]), Unsent: true,
		Aspects: f.aspects, Headline: headline(f.causes[0], v.survey),
	}
	if f.critical() {
		e.Critical = len(names)
	}

	i := r.index(f.key)
	if i < 0 {
		return append(r.Entries, e)
	}

	// The new entry takes over the past of the one that it replaces.
	if old := r.Entries[i]; old.isOpen() {
		e.Earlier = slices.DeleteFunc(slices.Concat(old.Aspects, old.Earlier), func(a aspect) bool { return slices.Contains(e.Aspects, a) })
		e.Earlier = e.Earlier[:min(len(e.Earlier), aspectsMax)]
		e.Returns = old.Returns
		sharesDirectory := slices.ContainsFunc(old.Directories, func(name string) bool { return slices.Contains(names, name) })
		if sharesDirectory {
			e.Began = old.Began
		}
	} else if !hasPassed(endedRetention, old.Ended, v.at) {
		e.Returns = old.Returns + 1
	}
	return append(slices.Delete(r.Entries, i, i+1), e)
}

// retained returns the entries that are still needed: the open ones, and the last few that have ended.
func (r record) retained(now time.Time) (kept []entry) {
	for i, e := range r.Entries {
		amongLast := len(r.Entries)-i <= endedMax
		stillMatters := e.Unsent || !hasPassed(endedRetention, e.Ended, now)
		if e.isOpen() || (amongLast && stillMatters) {
			kept = append(kept, e)
		}
	}
	return kept
}

// delivered returns the record after the receiver has accepted its message.
func (r record) delivered(now time.Time) record {
	sent := record{Deliveries: r.Deliveries + 1, Entries: slices.Clone(r.Entries), Sent: now}
	for i := range sent.Entries {
		sent.Entries[i].Unsent = false
	}
	return sent
}
