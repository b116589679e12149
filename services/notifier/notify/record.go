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

// endDelay returns how long a problem must be absent before a message says that it has ended. returns is how often the
// problem has come back after an end. The delay grows with that number, so that a problem that comes and goes does not
// flood the receiver.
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
	// Aspects are those that the last news about it had, and Earlier those of the news before. Releases up to 0.5.0 have
	// stored neither, nor the Headline.
	Aspects  []aspect `json:"aspects,omitempty"`
	Earlier  []aspect `json:"earlier,omitempty"`
	Headline string   `json:"headline,omitempty"`

	// Gone is since when an open cause is provably absent. So the wait for its end outlasts a restart.
	Gone time.Time `json:"gone,omitzero"`
	// Excused is set if a message has called the open cause absent, and was less severe for that. Its return is then news.
	Excused bool `json:"excused,omitempty"`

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

// mayHold reports whether the problem e, which a receiver has been told about, may still exist according to an
// assessment. That is so if the assessment has a warning for it, even as the consequence of another problem. It is also
// so if the assessment could not check one of the problem's directories. spread names further directories that the
// problem may have reached since the last message.
func (e entry) mayHold(a overview.Assessment, spread []string) bool {
	// Some problems stop the calls of the heartbeat URL. Without a call, nothing can show that the URL works again.
	if e.Condition == condition.HeartbeatFailing && heldBack(a.Warnings) != "" {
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

// isDue reports whether a message must be sent to the record's receiver: because a problem has begun, worsened or
// ended, because an earlier message could not be delivered, or as the daily reminder of problems that still hold.
func (r record) isDue(now time.Time) bool {
	if r.hasNews() || r.Failures > 0 {
		return true
	}
	return slices.ContainsFunc(r.Entries, entry.isOpen) && hasPassed(reminderInterval, r.Sent, now)
}

// advance brings r, the record of what a receiver has been told, up to date with v, this notifier's view of the site's
// problems. A problem that is new or worse, and has held for long enough, gets an open entry. The entry of a problem
// that has been absent for long enough is ended. Both are marked as unsent, for the next message. changed reports
// whether the returned record must be stored.
func (r record) advance(v *view) (_ record, changed bool) {
	r.Entries = slices.Clone(r.Entries)
	completed := r.completeAspects(v)
	dated := r.dateAbsences(v)
	begins := slices.ContainsFunc(v.findings, func(f finding) bool { return v.isSettled(f) && r.isNews(f, v) })
	if begins {
		r = r.withFindings(v)
	}

	// The problems of one outage end some seconds apart, and their ends should share a message. So an end waits for up
	// to aftermathTimeout while another end is due soon, or a new problem has not been told yet. An end that is due
	// within beginMargin needs no such wait, because it is included below. endDelay(0), the shortest delay, bounds "soon".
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

// dateAbsences notes in each open entry of the record since when its problem has provably been absent ([entry.Gone]),
// so that the wait for its end outlasts a restart. It clears that time if the problem has been seen again since.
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

// completeAspects fills in the aspects of the open entries that an earlier release has stored without any. The aspects
// of a problem are its reasons and its extent, and a new aspect causes a new message. The present aspects are taken as
// already told, so that an upgrade repeats no message.
func (r record) completeAspects(v *view) (changed bool) {
	for _, f := range v.findings {
		if i := r.index(f.key); r.isOpen(f.key) && r.Entries[i].Aspects == nil {
			r.Entries[i].Aspects = f.aspects
			changed = true
		}
	}
	return changed
}

// withFindings returns the record with an unsent entry for every present problem that is new to the receiver or has
// become worse. That includes problems that have not yet lasted long enough to cause a message by themselves. A message
// names all present problems, so each needs an entry, by which its end is reported later.
func (r record) withFindings(v *view) record {
	r.Entries = slices.Clone(r.Entries)
	for _, f := range v.findings {
		if r.isNews(f, v) {
			r.Entries = r.opened(f, v)
		}
	}
	return r
}

// isNews reports whether the present problem f is worth a message to the receiver of the record r. It is if the
// receiver has not been told about it, if it is back after a message that excused it, or if it has become worse: it has
// a new aspect (a further reason or a greater extent), has become critical, or is critical and has spread to more
// directories.
func (r record) isNews(f finding, v *view) bool {
	if !r.isOpen(f.key) {
		return true
	}
	told := r.Entries[r.index(f.key)]
	if told.Excused {
		return true
	}
	quiet := hasPassed(relapseInterval, r.Sent, v.at)
	isNewAspect := func(a aspect) bool { return told.isNews(a, v.lasted[sign{f.key, a}], quiet) }
	if slices.ContainsFunc(f.aspects, isNewAspect) {
		return true
	}
	if !f.critical() {
		return false
	}

	// told.Critical is the number of affected directories in the last message, or zero if the problem was not critical
	// then. An entry stores at most directoriesMax names. If there were more, only a greater number shows a spread.
	names := f.directories()
	untold := slices.ContainsFunc(names, func(name string) bool { return !slices.Contains(told.Directories, name) })
	spread := len(names) > told.Critical || (told.Critical <= directoriesMax && untold)
	return told.Critical == 0 || (spread && hasPassed(spreadInterval, r.Sent, v.at))
}

// isNews reports whether the aspect a, a reason or extent of the already reported problem e, is worth another message.
// lasted is how long the aspect has held. An aspect that the last message had is no news. An aspect that only an
// earlier message had must last much longer than a new one, so that two alternating aspects do not flood the receiver.
// That longer wait is waived if quiet is set, which means that no message was sent for [relapseInterval].
func (e entry) isNews(a aspect, lasted time.Duration, quiet bool) bool {
	switch {
	case e.Aspects == nil, slices.Contains(e.Aspects, a): // nil until completeAspects has run
		return false
	case slices.Contains(e.Earlier, a) && !quiet:
		return lasted >= relapseDelay
	}
	return lasted >= beginMargin
}

// opened returns the record's entries with a new, unsent entry for the present problem f at the end. An earlier entry
// for the same problem is removed, and the new entry inherits its past. It may modify r.Entries.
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

	// The new entry takes over the past of the one that it replaces. Earlier has the aspects that only earlier messages
	// had, and Returns counts how often the problem has come back soon after an end.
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

// retained returns the entries that the record still needs: those of open problems, and a few of ended problems. An
// ended problem is kept until its end has been sent, and for endedRetention, so that a return of the problem is
// recognized. But it is kept only while it is among the last endedMax entries.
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

// withExcuses returns the record after a message about the view v. That message calls some open problems absent. If it
// would have been more severe with such a problem, the receiver must hear of the problem's return. Otherwise a return
// is no news, so that two problems that alternate do not flood the receiver.
func (r record) withExcuses(v *view) record {
	saysOK := len(v.findings) == 0
	saysCritical := slices.ContainsFunc(v.findings, finding.critical)
	r.Entries = slices.Clone(r.Entries)
	for i, e := range r.Entries {
		absent := e.isOpen() && (v.absent[e.key] > 0 || e.Excused) // an excuse outlasts a time without checks
		moreSevere := saysOK || (e.Critical > 0 && !saysCritical)
		r.Entries[i].Excused = absent && moreSevere
	}
	return r
}

// delivered returns the record after the receiver has accepted its message.
func (r record) delivered(now time.Time) record {
	sent := record{Deliveries: r.Deliveries + 1, Entries: slices.Clone(r.Entries), Sent: now}
	for i := range sent.Entries {
		sent.Entries[i].Unsent = false
	}
	return sent
}
