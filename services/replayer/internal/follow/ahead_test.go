package follow

import (
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/host"
)

func TestHeadOfAResyncBoundsNoLoss(t *testing.T) {
	h := &primaryState{head: &events.HeadAdvanced{Logged: events.Mark{Position: events.At(9, 5)}}}
	for tag, known := range map[events.Tag]bool{9: true, 2: false} {
		if a := sourceAhead("north", h, &blockage{}, events.Mark{Position: events.At(tag, 1)}, nil, true); a.Known != known {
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
	a := sourceAhead("north", h, &blockage{}, events.Mark{Position: events.At(1, 1), Time: events.InstantOf(now.Add(-time.Hour))}, nil, false)
	if a.Seconds != 3600 || a.LastSeen != promoted || a.Synchronous {
		t.Errorf("%+v", a)
	}
}

func TestCopyWithoutTheConfirmedFlushesIsNotSynchronous(t *testing.T) {
	h := &primaryState{head: &events.HeadAdvanced{Confirmed: events.At(1, 5)}}
	for entry, want := range map[uint32]bool{4: false, 5: true} {
		if a := sourceAhead("north", h, &blockage{}, events.Mark{Position: events.At(1, entry)}, nil, false); a.Synchronous != want {
			t.Errorf("the copy ends at entry %d: %+v", entry, a)
		}
	}
}

func TestPrimaryWhoseClockIsSetBackShortensNoLoss(t *testing.T) {
	now, h := time.Now(), &primaryState{}
	received := events.Mark{Position: events.At(1, 1), Time: events.InstantOf(now)}
	logged := events.Mark{Position: events.At(1, 9), Time: events.InstantOf(now.Add(-time.Hour))}
	h.record(&events.HeadAdvanced{Logged: received, At: received.Time}, now, received.Position, false)
	h.record(&events.HeadAdvanced{Logged: logged, At: logged.Time}, now.Add(time.Minute), received.Position, false)
	if a := sourceAhead("north", h, &blockage{}, received, nil, false); !a.Known || a.Seconds != 60 {
		t.Errorf("%+v", a)
	}
	h = &primaryState{}
	h.restore(&events.HeadHeard{Head: logged, At: received.Time}, now)
	if a := sourceAhead("north", h, &blockage{}, received, nil, false); a.Known {
		t.Errorf("after a restart: %+v", a)
	}
}

func TestReplicasThatTurnToEachOtherKeepTheirLastContact(t *testing.T) {
	contact, mark, h := time.Now().Add(-time.Minute), events.Mark{Position: events.At(1, 1)}, &primaryState{}
	at := events.InstantOf(contact)
	h.record(&events.HeadAdvanced{Logged: mark, At: at}, contact, mark.Position, false)
	for _, margin := range []time.Duration{0, time.Millisecond, time.Minute} {
		stale := &events.Origin{Logged: mark, At: at, Margin: margin}
		h.record(&events.HeadAdvanced{Origin: stale}, contact.Add(3*time.Second), mark.Position, false)
		if a := sourceAhead("north", h, &blockage{}, mark, nil, false); a.LastSeen != at {
			t.Errorf("with a margin of %s, the contact moves by %s", margin, a.LastSeen.Sub(at))
		}
	}
}

func TestMissingEntriesAgeWhileThePrimaryIsIdle(t *testing.T) {
	now, h := time.Now(), &primaryState{}
	written := events.InstantOf(now.Add(-time.Minute))
	received := events.Mark{Position: events.At(1, 1), Time: written}
	h.record(&events.HeadAdvanced{Logged: events.Mark{Position: events.At(1, 2), Time: written}, At: events.InstantOf(now)}, now, received.Position, false)
	if a := sourceAhead("north", h, &blockage{}, received, nil, false); a.Idle != 60 {
		t.Errorf("%+v", a)
	}
}

func TestRelayDoesNotMakeAnOldContactNew(t *testing.T) {
	now, mark := time.Now(), events.Mark{Position: events.At(1, 1)}
	contact := events.InstantOf(now.Add(-time.Hour))
	for name, origins := range map[string][]events.Origin{
		"it has never heard the primary":     {{}},
		"it has restarted with a slow clock": {{Logged: mark}},
		"its first head is stale":            {{Logged: mark, At: events.InstantOf(now)}, {Logged: mark, At: contact, Age: time.Hour}},
	} {
		h := &primaryState{source: &Source{Site: "north"}}
		h.restore(&events.HeadHeard{Source: "east", Head: mark, At: contact}, now)
		for _, origin := range origins {
			h.record(&events.HeadAdvanced{Origin: &origin}, now, mark.Position, false)
		}
		if a := sourceAhead("north", h, &blockage{}, mark, nil, false); !a.Known || a.LastSeen > contact || contact.Sub(a.LastSeen) > host.RelayDelayMax {
			t.Errorf("%s: %+v", name, a)
		}
	}
}
