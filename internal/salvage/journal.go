package salvage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/stream/frontlog/ring"
	"tidemark/internal/stream/natsd/jsfile"
)

// entry is an entry of a journal, with its place.
type entry struct {
	events.Entry
	position events.Position
	time     events.Instant
}

// tail follows a history from a checkpoint on. It takes only the message that continues its chain of hashes, so the
// sources may overlap, and may hold messages that were refused or damaged.
type tail struct {
	visit  func(entry) error // gets each entry, but those of a run only when that is complete
	end    events.Mark
	claims []events.TagClaimed
	seen   events.Position         // the highest in any intact message
	frames []events.JournalMessage // of the front log, in order
	run    []entry
	newer  bool  // a message has the format of a later release
	err    error // of visit
}

// decode returns a message, or nil if it fails its hash. It keeps t.newer and t.seen current.
func (t *tail) decode(data []byte) events.JournalMessage {
	m, err := events.DecodeJournal(data)
	if errors.Is(err, events.ErrFormat) {
		t.newer = true
	}
	if err == nil {
		t.seen = max(t.seen, m.Ends().Position)
	}
	return m
}

// offer takes a message of the journal, after the frames that fill a hole before it.
func (t *tail) offer(data []byte) {
	if m := t.decode(data); m != nil {
		before, _ := m.Continues()
		t.takeFrames(before)
		t.take(m)
	}
}

// takeFrames takes the front log's frames that end at or before a position.
func (t *tail) takeFrames(upTo events.Position) {
	for len(t.frames) > 0 && t.frames[0].Ends().Position <= upTo {
		t.take(t.frames[0])
		t.frames = t.frames[1:]
	}
}

// take advances the tail by a message and visits its entries, if the message continues the chain. It ignores any other.
func (t *tail) take(m events.JournalMessage) {
	if !m.Follows(t.end) {
		return
	}
	t.end = m.Ends()
	switch m := m.(type) {
	case *events.TagClaimed:
		t.claims = append(t.claims, *m)
		t.run = nil
	case *events.Batch:
		for i, e := range m.Entries {
			if n := len(t.run); n > 0 && !e.Part.Continues(t.run[n-1].Part) {
				t.run = nil // a run that is cut off has no effect
			}
			t.run = append(t.run, entry{Entry: e, position: m.Position(i), time: m.End.Time})
			whole := e.Part.Last() && t.run[0].Part.Index == 0
			if !whole {
				continue
			}
			for _, part := range t.run {
				if t.err != nil {
					break
				}
				t.err = t.visit(part)
			}
		}
	}
}

// reading is the result of reading a journal after the checkpoint.
type reading struct {
	end    events.Mark
	claims []events.TagClaimed // all of the history
	absent bool                // the folder has no journal for this copy
	broken string              // why there may be entries after end; empty if there are none
}

// read calls visit with the entries after the checkpoint, from the stream, its Raft log and its front log. It fails
// only if visit does, or ctx ends.
func (s *source) read(ctx context.Context, visit func(entry) error) (reading, error) {
	checkpoint, messages := s.store.Committed()
	dir := s.folder.node.NATSDir()
	t := &tail{visit: visit, end: checkpoint, claims: s.store.Tags()}

	var header ring.Header
	var damaged bool
	var ringErr, raftErr error
	streamErr := fs.ErrNotExist
	if s.stream != "" {
		var frames []ring.Frame
		frontLogs := ring.In(vfs.ReadOnly(), dir, slog.New(slog.DiscardHandler))
		header, frames, ringErr = frontLogs.Read(s.stream)
		for _, frame := range frames {
			if m := t.decode(frame.Message); m != nil {
				t.frames = append(t.frames, m)
			}
		}

		offer := func(data []byte) error {
			t.offer(data)
			return cmp.Or(t.err, ctx.Err())
		}
		inCheckpoint := func(data []byte) bool {
			m := t.decode(data)
			return m != nil && m.Ends().Position <= checkpoint.Position
		}
		damaged, streamErr = jsfile.ReadTail(jsfile.StreamFolder(dir, s.stream), inCheckpoint, offer)

		var logs map[string]string
		logs, raftErr = jsfile.RaftLogs(dir)
		if logs[s.stream] != "" { // after a kill the newest messages are only there
			raftErr = jsfile.ReadRaftLog(logs[s.stream], func(p jsfile.Proposal) error { return offer(p.Data) })
		}
		t.takeFrames(t.seen)
	}

	// Decide whether the history may go on after what was read.
	r := reading{end: t.end, claims: t.claims, absent: errors.Is(streamErr, fs.ErrNotExist)}
	frontLog, frontLogErr := s.store.FrontLog()
	reached := t.seen                                                      // the latest position that is known to have existed
	if safe, sequence := s.store.Markers().RecordedSafe(); sequence != 0 { // otherwise it is of a journal that was replaced
		reached = max(reached, safe.Position)
	}
	unclean := s.store.Recovering() || reached > checkpoint.Position || frontLog != 0
	unread := cmp.Or(vfs.IgnoreMissing(streamErr), raftErr, frontLogErr)
	switch {
	case r.absent && unclean:
		r.broken = "the journal is missing, and nothing shows that the copy was closed in order"
	case unread != nil:
		r.broken = "the journal cannot be read (" + unread.Error() + ")"
	case t.newer:
		r.broken = "the journal needs a later release of Tidemark"
	case reached > t.end.Position:
		r.broken = fmt.Sprintf("the journal has a gap, and went on at least to %v", reached)
	case damaged:
		r.broken = "the end of the journal is damaged"
	case frontLog != 0 && (ringErr != nil || header.Number != frontLog):
		r.broken = "the front log is missing or damaged"
	case unclean && messages != 0 && t.seen < checkpoint.Position: // no trim takes the last message
		r.broken = "the journal is older than the images"
	}
	return r, cmp.Or(t.err, ctx.Err())
}
