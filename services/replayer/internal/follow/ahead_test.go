package follow

import (
	"testing"
	"time"

	"tidemark/events"
)

func TestHeadOfAResyncBoundsNoLoss(t *testing.T) {
	h := &primaryState{head: &events.HeadAdvanced{Logged: events.Mark{Position: events.At(9, 5)}}}
	for tag, known := range map[events.Tag]bool{9: true, 2: false} {
		if a := sourceAhead(h, &blockage{}, events.Mark{Position: events.At(tag, 1)}, nil, true); a.Known != known {
			t.Errorf("the old copy ends in tag %d: %+v", tag, a)
		}
	}
}

func TestSuccessorAddsToTheLossOfALaggingCopy(t *testing.T) {
	now := time.Now()
	promoted := events.InstantOf(now.Add(-time.Minute))
	h := &primaryState{
		head:   &events.HeadAdvanced{Logged: events.Mark{Position: events.At(1, 5), Time: events.InstantOf(now)}, Confirmed: 1},
		headAt: now, found: &events.Successor{Site: "west", At: promoted},
	}
	a := sourceAhead(h, &blockage{}, events.Mark{Position: events.At(1, 1), Time: events.InstantOf(now.Add(-time.Hour))}, nil, false)
	if a.Seconds != 3600 || a.LastSeen != promoted || a.Synchronous {
		t.Errorf("%+v", a)
	}
}

func TestCopyWithoutTheConfirmedFlushesIsNotSynchronous(t *testing.T) {
	h := &primaryState{head: &events.HeadAdvanced{Confirmed: events.At(1, 5)}}
	for entry, want := range map[uint32]bool{4: false, 5: true} {
		if a := sourceAhead(h, &blockage{}, events.Mark{Position: events.At(1, entry)}, nil, false); a.Synchronous != want {
			t.Errorf("the copy ends at entry %d: %+v", entry, a)
		}
	}
}
