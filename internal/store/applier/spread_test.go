package applier

import (
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/vfs/vfstest"
)

func TestWhenWritebackIsSpread(t *testing.T) {
	const interval, bound, committed = 100, 100 * spreadBytesMin, 1 << 40
	for name, c := range map[string]struct {
		age                  time.Duration
		applied, writtenBack uint64 // bytes since the checkpoint
		want                 bool
	}{
		"too early":               {interval/spreadDelayPart - 1, spreadBytesMin, 0, false},
		"in time":                 {interval / spreadDelayPart, spreadBytesMin, 0, true},
		"the checkpoint is due":   {interval, spreadBytesMin, 0, false},
		"little":                  {60, spreadBytesMin - 1, 0, false},
		"little since last time":  {60, 2 * spreadBytesMin, spreadBytesMin + 1, false},
		"age comes first":         {60, 59 * spreadBytesMin, 0, true},
		"the bytes come as early": {60, 60 * spreadBytesMin, 0, false},
	} {
		marks := Marks{Applied: events.Mark{Bytes: committed + c.applied}, Committed: events.Mark{Bytes: committed}}
		if got := (pacer{writtenBack: committed + c.writtenBack}).spreads(marks, bound, c.age, interval); got != c.want {
			t.Errorf("%s: %v", name, got)
		}
	}
}

func TestOnlyAMirroredCopySpreadsItsWriteback(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	disk, mirrored := vfstest.NewFaulty(vfs.OS(), func(vfstest.Op) error { return nil }), false
	r.fs = disk
	r.open(func(cfg *Config) { cfg.CheckpointInterval, cfg.Mirrored = time.Hour, func() bool { return mirrored } })
	r.run()
	r.begin()
	r.mib(2)
	r.level("applied", applied)
	for _, mirrored = range []bool{false, true} {
		err := r.applier.spreadWriteBack(r.ctx(), time.Now().Add(-45*time.Minute))
		if wrote := disk.Count(vfstest.OpWriteback) > 0; err != nil || wrote != mirrored {
			t.Errorf("mirrored: %v, written back: %v, %v", mirrored, wrote, err)
		}
	}
	if at := r.applier.Marks().Committed.Position; at != 0 {
		t.Errorf("%v is committed", at)
	}
}
