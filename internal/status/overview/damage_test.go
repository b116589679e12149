package overview

import (
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

// What a copy's files cannot take or give needs attention, with what helps at that site.
func TestDamageNeedsAttention(t *testing.T) {
	quarantined := api.Damage{Aside: []api.Quarantine{{Image: "disk0", From: events.At(4097, 12), Cause: "too large"}}}
	unread := api.Damage{Unreadable: []api.Unreadable{{Image: "disk1", Offset: 4096, Length: 8192, Cause: "I/O error"}, {Image: "disk2"}}}
	for _, c := range []struct {
		role          events.Role
		damage        api.Damage
		message, help string
	}{
		{events.Slave, quarantined, "image disk0 was quarantined: it lacks everything from 4097.12 on, and it shows what was before that: too large", "tidemark mirror resync vms/a"},
		{events.Master, quarantined, "image disk0 was quarantined", "tidemark mirror demote vms/a"},
		{events.Slave, unread, "image disk1 cannot be read at 4096 (8KiB), one of 2 places: I/O error", "tidemark mirror verify --repair vms/a"},
		{events.Master, unread, "image disk1 cannot be read", "tidemark image repair vms/a/disk1"},
		{events.Master, api.Damage{StrayFiles: []string{"2.img.stray", "3.img.stray"}}, "2 files that its metadata do not know: 2.img.stray", "meta.db"},
		{events.Master, api.Damage{ReadErrors: 3}, "", ""}, // it can be read again
	} {
		state := "ready"
		if c.role == events.Slave {
			state = "replaying"
		}
		line := LineOf(api.Directory{Name: "vms/a", State: Mapped}, &api.Status{Role: c.role, State: state, Damage: c.damage})
		warnings, rank := line.Worries(), Grave
		if len(c.damage.StrayFiles) > 0 {
			rank = Undelivered
		}
		switch {
		case c.message == "" && len(warnings) == 0:
		case len(warnings) != 1 || warnings[0].Rank != rank || !strings.Contains(warnings[0].Message, c.message) || !strings.Contains(warnings[0].Do, c.help):
			t.Errorf("%s: %+v", c.role, warnings)
		}
	}
}
