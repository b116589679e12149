package salvage

import (
	"errors"

	"tidemark/events"
	"tidemark/internal/stream/natsd/jsfile"
)

// checkpointWritten returns when the data of the checkpoint were last written, or zero if the folder cannot tell. The time
// of the checkpoint would not do: each start adds a claim, and a schedule adds entries while no guest runs.
func (s *source) checkpointWritten() events.Instant {
	last := s.store.LastWritten()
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
	if last > newest.Mark.Position { // the primary that wrote it was still running at the checkpoint
		return s.store.Applied().Time
	}
	return newest.Note().LastWrite
}

var errFound = errors.New("the entry is found")

// timeInJournal returns the time of an entry, or zero if the journal lacks it. A trim keeps the newest writes, but a first
// sync or a resync brings no entries.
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
