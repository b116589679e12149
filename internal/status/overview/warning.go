package overview

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/condition"
)

// Attention is something that an operator should look at. Its keys are part of the interface.
type Attention struct {
	// What is the subject. With Condition it identifies the problem over time, so it must not contain a changing figure.
	What      string             `json:"what"`
	Message   prose.Text         `json:"message"`
	Do        prose.Text         `json:"do,omitempty"` // the remedy, if one is known
	Condition condition.Name     `json:"condition"`
	Severity  condition.Severity `json:"severity"`
}

// Warning is a condition that holds for a subject. Only [Warn] makes one. Its Attention is for output: decisions use the
// other fields.
type Warning struct {
	Rank condition.Rank
	Attention
	Subject Subject
	// Reason tells the causes of one condition apart. It is never shown, and has no figure that changes while they last.
	Reason   string
	Remedies hints.Advice
	// Directory is set if the warning concerns one directory, and ID too if it is known.
	Directory string
	ID        events.DirectoryID
	// directories are set for a hindrance at another site. Its remedies are for all of them.
	directories []string
}

// Warn returns a warning with the rank and the severity of its condition.
func Warn[T prose.String](c condition.Name, about Subject, message T, do hints.Advice) Warning {
	rank := c.Row().Rank
	shown := Attention{What: about.String(), Message: prose.Of(message), Condition: c, Severity: rank.Severity()}
	return Warning{Rank: rank, Attention: shown, Subject: about}.advising(do)
}

// IsAtPeer reports whether the warning is about the replicas of a site that answers, and has told why they do not follow.
func (w Warning) IsAtPeer() bool { return w.directories != nil }

// advising returns the warning with other remedies.
func (w Warning) advising(do hints.Advice) Warning {
	w.Remedies = do
	w.Do = do.Text()
	return w
}

// because returns the warning with a Reason that is made of the values. The reason is never shown. It keeps warnings of
// one condition apart if they have different causes.
func (w Warning) because(values ...any) Warning {
	w.Reason = fmt.Sprintln(values...)
	return w
}

// In returns the warning as one that concerns a directory.
func (w Warning) In(directory string, id events.DirectoryID) Warning {
	w.Directory = directory
	w.ID = id
	return w
}

// warning returns a warning whose subject is the directory.
func (row Row) warning(c condition.Name, do hints.Advice, format string, args ...any) Warning {
	return Warn(c, Named(row.Directory), prose.Sprintf(format, args...), do).In(row.Directory, row.ID)
}

// Merge removes duplicate warnings, which several directories may yield, and sorts the rest stably with the worst
// first. It modifies its argument in place.
func Merge(all []Warning) []Warning {
	seen := make(map[Attention]bool, len(all))
	once := slices.DeleteFunc(all, func(w Warning) bool {
		key := w.Attention
		if w.Condition == condition.LimitReached && w.What == openFiles {
			key.Message = "" // each quotes the error of another directory
		}
		known := seen[key]
		seen[key] = true
		return known
	})
	order := func(w Warning) condition.Rank {
		if w.Condition == condition.GuestRunsTwice { // the operator must choose a guest before resolving its split brain
			return w.Rank - 1
		}
		return w.Rank
	}
	slices.SortStableFunc(once, func(x, y Warning) int { return cmp.Compare(order(x), order(y)) })
	return once
}

// Recorded rebuilds a warning from the form in which an event, or the record of sent messages, stores it. That form has
// only texts: what is the subject, and do is the remedy. They are shown as they are, so the warning has no Remedies.
func Recorded(c condition.Name, what string, message, do prose.Text) Warning {
	// The subject is the one whose text equals what, or else just that name.
	about := Named(what)
	_, name, _ := strings.Cut(what, " ")
	for _, s := range []Subject{{Kind: OfThisSite}, {Kind: OfNATS}, {Kind: OfSite}, {OfSite, name}, {OfPool, name}} {
		if s.String() == what {
			about = s
		}
	}
	w := Warn(c, about, message, nil)
	w.Do = do
	return w
}
