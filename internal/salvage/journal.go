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

// tail reads a directory's history from a checkpoint on. It accepts only the message that continues the chain of hashes
// so far. So the files from which the messages come may overlap, and may hold messages that were refused or damaged.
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

// decode decodes a journal message, and returns nil if the message is damaged or has a newer format. It sets t.newer
// for a newer format, and keeps the highest position of any intact message in t.seen.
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

// offer processes one encoded message of the journal. It first processes the messages of the front log that precede
// this message, because the front log may hold writes that the journal lacks.
func (t *tail) offer(data []byte) {
	if m := t.decode(data); m != nil {
		before, _ := m.Continues()
		t.takeFrames(before)
		t.take(m)
	}
}

// takeFrames processes the waiting messages of the front log, a local file that may hold writes which the journal
// lacks, up to the position upTo.
func (t *tail) takeFrames(upTo events.Position) {
	for len(t.frames) > 0 && t.frames[0].Ends().Position <= upTo {
		t.take(t.frames[0])
		t.frames = t.frames[1:]
	}
}

// take passes the entries of a journal message to t.visit, and advances t.end, if the message directly continues the
// history that has been read so far. It ignores any other message, such as a duplicate. The parts of a run are visited
// only once the run is complete.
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

// read calls visit with the journal entries that follow the copy's checkpoint. It merges them from three places on
// disk: the files of the JetStream stream, the stream's Raft log, and its front log, a local file that may hold writes
// which the stream lacks.
//
// read fails only if visit does, or if ctx ends. A missing or damaged journal is not an error. Instead, the result's
// field broken says why later entries may have been lost.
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
		if logs[s.stream] != "" { // after the node was killed, the newest messages are only in the Raft log
			raftErr = jsfile.ReadRaftLog(logs[s.stream], func(p jsfile.Proposal) error { return offer(p.Data) })
		}
		t.takeFrames(t.seen)
	}

	// Decide whether the history may go on after what was read.
	r := reading{end: t.end, claims: t.claims, absent: errors.Is(streamErr, fs.ErrNotExist)}
	frontLog, frontLogErr := s.store.FrontLog() // the number of the front log that may still hold writes; 0 for none
	// reached is the latest position that is known to have existed. The store's marker of the last safe position counts
	// too, unless its sequence is 0: then the marker is missing, or belongs to a journal that was replaced.
	reached := t.seen
	if safe, sequence := s.store.Markers().RecordedSafe(); sequence != 0 {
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
	// messages is the checkpoint's sequence number in the stream. A trim never removes a stream's last message, so a
	// current journal would reach at least to the checkpoint.
	case unclean && messages != 0 && t.seen < checkpoint.Position:
		r.broken = "the journal is older than the images"
	}
	return r, cmp.Or(t.err, ctx.Err())
}
