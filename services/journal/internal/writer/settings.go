package writer

import (
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/store/applier"
)

// Settings configures group commit, the size of entries, and checkpoints. Whatever the settings, the changes that
// arrive while one message is in flight share the next one. Delaying a message beyond that helps only with logs whose
// cost is per message.
type Settings struct {
	// FlushBytes is the size at which a message is closed; 1 byte to 512 KiB.
	FlushBytes int
	// FlushEntries is the number of entries at which a delayed message is sent; 0 for no such limit.
	FlushEntries int
	// FlushAge is how long a message is delayed for more entries. With 0 it is sent as soon as none is in flight. A
	// message is never delayed if a caller waits for it to be safe.
	FlushAge time.Duration
	// WritethroughUntilFlush delays no message until a client has flushed once, because a client may never flush.
	WritethroughUntilFlush bool
	// MaxInFlight is how many messages may be in flight. It must be 1, on which fencing depends.
	MaxInFlight int
	// PayloadBytes is the most data in one entry; 512 bytes to 256 KiB. A longer write becomes several entries that are
	// applied together.
	PayloadBytes int
	// CheckpointAge (100 ms to 10 minutes) and CheckpointBytes (1 MiB or more) bound how much of the log is applied
	// without a checkpoint, and so how much a restart replays.
	CheckpointAge   time.Duration
	CheckpointBytes uint64
}

// Limits of the settings.
const (
	PayloadBytesMin = 512
	flushDelayMax   = api.FlushAgeMax

	CheckpointIntervalMin, checkpointIntervalMax = 100 * time.Millisecond, 10 * time.Minute
	checkpointBytesMin                           = 1 << 20
)

// DefaultSettings returns the settings of production.
func DefaultSettings() Settings {
	return Settings{
		FlushBytes: events.BatchBytesMax, WritethroughUntilFlush: true, MaxInFlight: 1, PayloadBytes: events.PayloadMax,
		CheckpointAge: applier.CheckpointAge, CheckpointBytes: applier.CheckpointBytes,
	}
}

// Check returns an error with the code [fault.Usage] if a setting is out of range.
func (s Settings) Check() error {
	switch {
	case s.FlushBytes < 1 || s.FlushBytes > events.BatchBytesMax:
		return fault.New(fault.Usage, "a message of the journal is closed at 1 to %d bytes, not %d", events.BatchBytesMax, s.FlushBytes)
	case s.FlushEntries < 0:
		return fault.New(fault.Usage, "a message of the journal cannot be sent at %d entries", s.FlushEntries)
	case s.FlushAge < 0 || s.FlushAge > flushDelayMax:
		return fault.New(fault.Usage, "a message of the journal is held back up to %v, not %v", flushDelayMax, s.FlushAge)
	case s.MaxInFlight != 1:
		return fault.New(fault.Usage, "one message of a journal is under way at a time, not %d: what keeps a former primary out needs that", s.MaxInFlight)
	case s.PayloadBytes < PayloadBytesMin || s.PayloadBytes > events.PayloadMax:
		return fault.New(fault.Usage, "an entry of the journal carries %d to %d bytes, not %d", PayloadBytesMin, events.PayloadMax, s.PayloadBytes)
	case s.CheckpointAge < CheckpointIntervalMin || s.CheckpointAge > checkpointIntervalMax:
		return fault.New(fault.Usage, "a checkpoint is taken every %v to %v, not %v", CheckpointIntervalMin, checkpointIntervalMax, s.CheckpointAge)
	case s.CheckpointBytes < checkpointBytesMin:
		return fault.New(fault.Usage, "a checkpoint is taken every %d bytes of the journal or more, not %d", checkpointBytesMin, s.CheckpointBytes)
	}
	return nil
}

// delaysBatches reports whether messages are delayed for more entries.
func (s Settings) delaysBatches(flushed bool) bool {
	return s.FlushAge > 0 && (flushed || !s.WritethroughUntilFlush)
}

// due reports whether a delayed message is due, and otherwise the time until it is.
func (s Settings) due(entries, bytes int, age time.Duration) (bool, time.Duration) {
	if bytes >= s.FlushBytes || s.FlushEntries > 0 && entries >= s.FlushEntries || age >= s.FlushAge {
		return true, 0
	}
	return false, s.FlushAge - age
}

// ApplierConfig returns the base configuration for the applier of a journal that has a writer.
func (s Settings) ApplierConfig(applied func(events.JournalMessage)) applier.Config {
	return applier.Config{Stage: true, CheckpointAge: s.CheckpointAge, CheckpointBytes: s.CheckpointBytes, OnApplied: applied}
}
