package events

import "strconv"

// TurnDerived is the notifier's progress in deriving lifecycle events ("turns") from the facts of a stream. With it a
// restarted notifier publishes no event twice, even if LIFECYCLE has dropped the earlier ones.
type TurnDerived struct {
	Cause Cause   `json:"cause"` // of the last event
	Note  uint64  `json:"note"`  // that event's sequence in LIFECYCLE
	At    Instant `json:"at"`
}

// LetterDied records a dead letter: a lifecycle event that could not be delivered to a webhook, and is not retried
// unless an operator requests it.
type LetterDied struct {
	Webhook string `json:"webhook"` // name: a hash of the URL, which may be a secret itself
	Host    string `json:"host"`    // of the URL
	// Sequence is the event's sequence in LIFECYCLE. It identifies the dead letter.
	Sequence uint64         `json:"sequence"`
	Turn     LifecycleNoted `json:"turn"`
	Tries    uint64         `json:"tries"`
	Error    string         `json:"error"` // of the last try
	At       Instant        `json:"at"`
}

// LetterResent records that a dead letter is to be delivered again. It no longer counts as dead.
type LetterResent struct {
	Webhook  string         `json:"webhook"`
	Host     string         `json:"host"`
	Sequence uint64         `json:"sequence"`
	Turn     LifecycleNoted `json:"turn"`
	At       Instant        `json:"at"`
}

// LetterDiscarded records that a dead letter was dropped and will not be delivered.
type LetterDiscarded struct {
	Webhook  string  `json:"webhook"`
	Sequence uint64  `json:"sequence"`
	At       Instant `json:"at"`
}

const deliveryPrefix = "tidemark.delivery."

// LettersSubject returns the filter for the facts about a webhook's dead letters. "*" means every webhook.
func LettersSubject(webhook string) string { return deliveryPrefix + "letter." + webhook + ".*" }

// DerivedSubject matches the [TurnDerived] facts of all streams.
const DerivedSubject = deliveryPrefix + "derived.*"

func letterSubject(webhook string, sequence uint64) string {
	return deliveryPrefix + "letter." + Token(webhook) + "." + strconv.FormatUint(sequence, 10)
}

func (*TurnDerived) Kind() string     { return "turn_derived" }
func (*LetterDied) Kind() string      { return "letter_died" }
func (*LetterResent) Kind() string    { return "letter_resent" }
func (*LetterDiscarded) Kind() string { return "letter_discarded" }

func (f *TurnDerived) Subject() string     { return deliveryPrefix + "derived." + Token(f.Cause.Stream) }
func (f *LetterDied) Subject() string      { return letterSubject(f.Webhook, f.Sequence) }
func (f *LetterResent) Subject() string    { return letterSubject(f.Webhook, f.Sequence) }
func (f *LetterDiscarded) Subject() string { return letterSubject(f.Webhook, f.Sequence) }
