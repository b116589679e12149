package applier

import (
	"tidemark/events"
	"tidemark/internal/base/fault"
)

// RunBytesMax bounds the messages of one run, in bytes. A client's largest request is 32 MiB, and the rest covers
// framing and buffer overhead. A run is applied only when it is complete, so its end must always fit: RunBytesMax is
// below [UnappliedBytesMax] by far more than a message.
const RunBytesMax = 48 << 20

// How many bytes are applied at once: steps are added until they reach this. Larger amounts are cheaper, because
// adjacent writes are merged and overwritten ones skipped. But they retain their memory longer, and block other users
// of the store, such as an operation.
const (
	stepsBytes        = 8 << 20
	stepsBytesServing = 1 << 20 // while the store serves clients
)

// nextSteps returns how many messages at the head of a queue can be applied now. It takes the steps decided by messages
// up to safe until they have enough bytes, and at least one.
func nextSteps(queue []item, safe uint64, enough int) (int, error) {
	n, bytes := 0, 0
	for n < len(queue) && bytes < enough {
		next, err := nextStep(queue[n:])
		switch {
		case err != nil && n > 0:
			return n, nil // the error recurs when that step reaches the head
		case err != nil:
			return 0, err
		case next.decided == 0 || next.decided > safe:
			return n, nil
		}
		for _, it := range queue[n : n+next.messages] {
			bytes += it.bytes
		}
		n += next.messages
	}
	return n, nil
}

// step is the messages at the head of a queue that are applied as one: a message by
// itself, or those of a run that spans messages.
type step struct {
	messages int
	// decided is the sequence of the message that must be safe before the step is applied: its last one, or the one that
	// interrupts its run. It is zero while there is none yet.
	decided uint64
}

// nextStep returns the step at the head of a non-empty queue. No correct writer logs a run longer than [RunBytesMax],
// so that is [fault.Corrupt].
func nextStep(queue []item) (step, error) {
	bytes := 0
	for i, it := range queue {
		if i > 0 && !continues(queue[i-1].message, it.message) {
			return step{i, it.seq}, nil // the run was interrupted
		}
		if !open(it.message) {
			return step{i + 1, it.seq}, nil
		}
		if bytes += it.bytes; bytes > RunBytesMax {
			return step{}, fault.New(fault.Corrupt, "a change that begins in message %d takes more than %d bytes", queue[0].seq, RunBytesMax)
		}
	}
	return step{messages: len(queue)}, nil
}

// endsInRun reports whether a message ends inside a run.
func open(m events.JournalMessage) bool {
	b, ok := m.(*events.Batch)
	return ok && b.Open()
}

// continuesRun reports whether m continues the run in which the previous message ended.
func continues(before, m events.JournalMessage) bool {
	b, ok := before.(*events.Batch)
	next, isBatch := m.(*events.Batch)
	return ok && isBatch && next.Tag == b.Tag &&
		next.Entries[0].Part.Continues(b.Entries[len(b.Entries)-1].Part)
}
