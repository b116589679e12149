package overview

import (
	"cmp"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// Entries formats a number of entries.
func Entries(n uint64) string {
	if n == 1 {
		return "1 entry"
	}
	return strconv.FormatUint(n, 10) + " entries"
}

// LagText formats a copy's lag.
func LagText(l api.Lag) string {
	if l.Unknown {
		return "unknown"
	}
	if l.Entries == 0 {
		return "0"
	}
	line := Entries(l.Entries) + ", " + quantity.Size(l.Bytes)
	if l.Left > 0 {
		line += pace(l.Rate, l.Left)
	}
	return line
}

// pace formats a rate in bytes per second, and the seconds that are left. Each part begins with a comma, so that it can
// be appended to a line. A rate below one, or a time of zero, is left out.
func pace(rate, left float64) (text string) {
	if rate >= 1 {
		text = ", " + quantity.Size(uint64(rate)) + "/s"
	}
	if left > 0 {
		text += ", " + quantity.Seconds(math.Round(left)) + " left"
	}
	return text
}

// ProgressText formats the progress of a first sync or a resync.
func ProgressText(p *rpc.Progress) string {
	if p == nil {
		return "not begun"
	}
	line := fmt.Sprintf("%d of %d objects, %s", p.Objects, p.ObjectsTotal, quantity.Size(p.Bytes))
	if p.BytesTotal > 0 {
		line += " of " + quantity.Size(p.BytesTotal)
	}
	return line + pace(p.Rate, p.SecondsLeft)
}

// DivergedAt formats where two histories diverged.
func DivergedAt(s *api.Split) string {
	at := "at " + s.Common.String()
	if !s.CommonExact {
		at = "at or after " + s.Common.String()
	}
	if s.CommonTime != 0 {
		at += " (" + s.CommonTime.Time().Format(time.RFC3339) + ")"
	}
	return at
}

// splitText describes a primary's split brain, after the words that name it.
func splitText(s *api.Split) string {
	return fmt.Sprintf("with site %s, diverged %s: %s since then here, %d there",
		s.Peer, DivergedAt(s), Entries(s.Ours.Entries), s.Theirs.Entries)
}

func oneLine[T prose.String](s T) T { return T(strings.Join(strings.Fields(string(s)), " ")) }

// RoleName returns a role's display name. JSON and metric labels have the role's own value.
func RoleName(r events.Role) string {
	switch r {
	case events.Master:
		return "primary"
	case events.Slave:
		return "replica"
	default:
		return string(r)
	}
}

// MappingName returns the display name of a state of the map. JSON and metric labels have the state's own value.
func MappingName(state string) string {
	names := map[string]string{
		Mapped: "hosted", "mapping": "opening", "resolving": "reopening", "shuffling": "moving", "unmapping": "removing",
	}
	return cmp.Or(names[state], state)
}

// Some joins names with commas. If there are more names than the limit most, it ends with the number of the rest, as in
// "a, b and 3 more".
func Some[T prose.String](names []T, most int) T {
	shown := lists.Map(names[:min(most, len(names))], func(name T) string { return string(name) })
	if more := len(names) - most; more > 0 {
		return T(fmt.Sprintf("%s and %d more", strings.Join(shown, ", "), more))
	}
	return T(strings.Join(shown, ", "))
}
