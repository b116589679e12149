package applier

import (
	"testing"

	"tidemark/events"
)

func TestPulse(t *testing.T) {
	at := func(due, applied, committed uint32) Signs {
		return Signs{events.At(1, due), events.At(1, applied), events.At(1, committed), applied < due}
	}
	for name, c := range map[string]struct {
		signs  func(look uint32) Signs
		faulty uint32 // from which look on; 0: never
	}{
		"idle":              {func(uint32) Signs { return at(5, 5, 5) }, 0},
		"always behind":     {func(n uint32) Signs { return at(n+9, n+6, n) }, 0},
		"within a run":      {func(uint32) Signs { s := at(9, 5, 5); s.Busy = false; return s }, 0},
		"applying stands":   {func(n uint32) Signs { return at(5+n, 5, 5) }, 1 + applyLooks},
		"applying crawls":   {func(n uint32) Signs { return at(1000, n, n) }, 1 + applyLooks},
		"checkpoints stand": {func(n uint32) Signs { return at(5+n, 5+n, 5) }, 1 + checkpointLooks},
	} {
		var p Pulse
		var got uint32
		for look := uint32(1); look < 100 && got == 0; look++ {
			if p.Take(c.signs(look)) != nil {
				got = look
			}
		}
		if got != c.faulty {
			t.Errorf("%s: faulty from look %d on, want %d", name, got, c.faulty)
		}
	}
}
