package replayer

import (
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/condition"
)

// What a resync has kept stays at its node when the directory moves to another.
func TestStandbyReportsWhatAResyncHasKept(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	n1, n2, _ := lostWrite(t, inOrder)
	n2.seat(events.Master)
	export := n2.awaitKept(n1)
	reports, _ := n2.alarms()
	n2.unseat(false)
	_, position, _ := strings.Cut(export, ".conflict-")
	ended, err := events.ParsePosition(position)
	if err == nil { // the marker of a resync
		err = host.MarkRefused(vfs.OS(), reports.Diverged[0].Folder, ended, []events.ImageID{1})
	}
	if err != nil {
		t.Fatal(err)
	}
	n2.seat(events.Master)
	sitetest.Eventually(t, "the standby is open", func() bool { return n2.follower.standbys.Get(n2.id).Kept() != nil })
	reports, warnings := n2.alarms()
	if len(warnings) != 1 || warnings[0].Condition != condition.ConflictImage || !strings.HasSuffix(warnings[0].Do.String(), "image remove "+export) {
		t.Fatalf("%+v", warnings)
	}
	seat := api.ToSeat(n2.at.Bus.Conn(), events.SeatID{Directory: n2.id, Node: reports.Diverged[0].Node})
	if err := api.ImageRemove.Do(n2.patiently(), seat, api.ImageRequest{Image: filepath.Base(export)}); err != nil {
		t.Fatal(err)
	}
	if _, warnings := n2.alarms(); len(warnings) > 0 {
		t.Errorf("after its removal: %+v", warnings)
	}
}

func TestReplicaShowsItsSilentFollower(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	sitetest.SetTimeouts(t, func(to *Timeouts) { to.Stall = 500 * time.Millisecond })
	c := newChain(t)
	c.north.stop()
	sitetest.Eventually(t, "only north is silent", func() bool {
		followers := must(c.west, api.JournalStatus, api.Nothing{}).Followers
		silent := slices.DeleteFunc(followers, func(c api.JournalFollower) bool { return c.SilentFor == 0 })
		return len(silent) == 1 && silent[0].ID == "north.node"
	})
}
