package overview

import (
	"testing"

	"tidemark/events"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
)

// Programs are told a documented state of what stands still on purpose, and people why; that is no error.
func TestStandsStillOnPurpose(t *testing.T) {
	for _, c := range []struct {
		name          string
		paused        bool
		state, failed string
		want          Mirror
		words         string
	}{
		{"paused", true, "stopped", "", Mirror{State: "stopped", Description: prose.Read("it stands still until `tidemark mirror resume vms/a`")}, "paused"},
		{"about to be paused", true, "replaying", "", Mirror{State: "replaying"}, "replaying"},
		{"a first sync", false, "stopped", api.QueuedText(12), Mirror{State: "stopped", Description: prose.Plain(api.QueuedText(12)), Place: 12}, "waiting"},
		{"a resync", false, "resync", api.QueuedText(1), Mirror{State: "resync", Description: prose.Plain(api.QueuedText(1)), Place: 1}, "waiting"},
		{"an error", false, "error", "no link", Mirror{State: "error", Error: "no link"}, "error"},
		{"a split brain", true, "split_brain", "parted", Mirror{State: "split_brain", Error: "parted"}, "split_brain"},
	} {
		d := api.Directory{Name: "vms/a", Paused: c.paused}
		got := MirrorOf(d, api.Status{Role: events.Slave, State: c.state, Error: prose.Plain(c.failed), Place: c.want.Place})
		if got.State != c.want.State || got.Description != c.want.Description || got.Error != c.want.Error || got.Place != c.want.Place {
			t.Errorf("%s: %+v", c.name, got)
		}
		if words := (Row{Mirror: got}).ShownState(); words != c.words {
			t.Errorf("%s is shown as %q", c.name, words)
		}
	}
}
