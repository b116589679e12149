package salvage

import (
	"errors"

	"tidemark/events"
	"tidemark/internal/stream/natsd/jsfile"
)

// checkpointWritten returns the time of the last write of data that the copy's checkpoint includes, or zero if the data
// folder does not show that time. The checkpoint's own time is not a reliable substitute, because the journal also
// grows while no guest writes: each start of an owner adds a claim, and a snapshot schedule adds entries.
func (s *source) checkpointWritten() events.Instant {
	last := s.store.LastWritten() // the position of that write
	tags := s.store.Tags()
	if len(tags) == 0 {
		return 0
	}
	first := tags[0]
	newest := tags[len(tags)-1]
	if last < first.Mark.Position { // nothing was written since the directory was created or cloned
		return first.Mark.Time
	}
	if at := s.timeInJournal(last); at != 0 {
		return at
	}
	// The journal lacks the write. If the write belongs to the newest tag, its primary was still running at the checkpoint,
	// so the checkpoint's time is used. Otherwise only the newest claim can have the time. A claim notes it only if the
	// primary was replaced by a forced promotion, so the result is usually zero.
	if last > newest.Mark.Position {
		return s.store.Applied().Time
	}
	return newest.Note().LastWrite
}

var errFound = errors.New("the entry is found")

// timeInJournal returns the time of the journal entry at position p, or zero if this node's journal lacks that entry.
// Trimming keeps the entries of the newest writes. But a copy that has received a write through a first sync or a
// resync never had its entry.
func (s *source) timeInJournal(p events.Position) (at events.Instant) {
	precedes := func(data []byte) bool {
		m, err := events.DecodeJournal(data)
		return err == nil && m.Ends().Position < p
	}
	find := func(data []byte) error {
		m, _ := events.DecodeJournal(data)
		if batch, ok := m.(*events.Batch); ok && batch.Position(0) <= p && p <= batch.End.Position {
			at = batch.End.Time
			return errFound // this ends the reading
		}
		return nil
	}
	folder := jsfile.StreamFolder(s.folder.node.NATSDir(), s.journal)
	_, _ = jsfile.ReadTail(folder, precedes, find) // source.read reports any damage
	return at
}
