package replayer

import (
	"errors"
	"path/filepath"
	"syscall"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/store"
	"tidemark/services/replayer/internal/standby"
)

// The content of such a copy is unknown, so it cannot be compared with the owner's.
func TestCopyThatCannotBeOpenedIsNotRebuilt(t *testing.T) {
	t.Parallel()
	n1, _ := ownerWithImage(t, newParty(t, "east", eastID))
	n2 := n1.neighbour("n2")
	n2.seat(events.Master)
	n2.copyOf(n1)
	n2.unseat(false)
	folder := n2.at.Node.ReplicaDir(n2.id)
	n2.followOn(vfs.NewFaulty(vfs.OS(), func(op vfs.Op) error {
		if op.Kind == vfs.OpOpen && filepath.Dir(op.Name) == filepath.Join(folder, "layers") {
			return syscall.EACCES
		}
		return nil
	}))
	n2.seat(events.Master)
	n2.awaitCondition(events.CopyFaulty)
	k := n2.follower.standbys.Get(n2.id)
	// The standby itself gets here only after several seconds of failures, so the test uses a repairer of its own.
	m := standby.NewStandby(k.Dir, events.Master, standby.StandbyConfig{Links: n2.follower.links, Lanes: standby.NewLanes()}).Repairer
	if err := m.Rebuild(n2.patiently()); !errors.Is(err, syscall.EACCES) && !errors.Is(err, vfs.ErrLocked) {
		t.Errorf("the repair ends with %v", err)
	}
	if begun, err := vfs.OS().Exists(store.Beside(folder)); begun || err != nil {
		t.Errorf("a new copy was begun: %v", err)
	}
}
