package store

import (
	"testing"

	"tidemark/events"
)

func TestTimelineChangesOnlyWhenAnImageMayGoBack(t *testing.T) {
	s := newSpecimen(t)
	last := s.r.Timeline(s.image(1))
	expect := func(after string, changed bool) {
		t.Helper()
		now := s.r.Timeline(s.image(1))
		if (now != last) != changed {
			t.Errorf("after %s the timeline is %s, and was %s", after, now, last)
		}
		last = now
	}
	s.write(snapshotOfFirst(1), fillBlocks(1, 0, 4, 2))
	expect("a snapshot and a write", false)
	for range 2 {
		s.write(events.SnapshotRolledBack{Image: 1, Snapshot: 1})
		expect("a rollback", true)
	}
	s.write(events.SnapshotRemoved{Image: 1, Snapshot: 1}, snapshotOfFirst(2), fillBlocks(1, 0, 12, 3), fillBlocks(1, 16, 12, 3))
	compactAll(t, s.r)
	expect("a merge downwards", false)
	s.write(events.SnapshotRemoved{Image: 1, Snapshot: 2}, events.ImageResized{Image: 1, Size: 64 * BlockSize})
	compactAll(t, s.r)
	s.restart(nil)
	expect("a merge upwards and a restart", false)
	for _, reason := range []events.TagReason{events.TagPromoted, events.TagForced, events.TagOpened, events.TagLost} {
		mark := s.r.Applied()
		encoded, _ := events.TagClaimed{Tag: mark.Position.Tag() + 1<<16, Reason: reason, Site: "s", Node: "n", Incarnation: "i", Predecessor: mark}.Encode(99)
		claim, err := events.DecodeTagClaimed(encoded)
		s.must(err)
		mustApply(t, s.r, claim)
		expect("a claim that is "+string(reason), reason == events.TagForced || reason == events.TagLost)
	}
}
