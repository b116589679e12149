package policy_test

import (
	"testing"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

// With the real streams, notifier and agents: a copy that hangs delays neither another copy nor the
// owner's change of role, and its fence ends no other seat.
func TestSeatsGoTheirOwnWays(t *testing.T) {
	t.Parallel()
	w, owner := startAll(t, "east")
	name := dir("vms", "/db")
	w.mirroredPool(name.Pool)
	call[api.Directory](w, api.DirectoryCreate, name)
	d := w.awaitState(name, "mapped", events.Master)

	hanging, sound, goOn := newFakeHolder(), newFakeHolder(), make(chan struct{})
	hanging.set(func(*events.AcquireRequested) error {
		select {
		case <-goOn:
		case <-t.Context().Done():
		}
		return nil
	}, nil)
	stop := w.startAgent("node-2", "inc-2", events.ServiceReplayer, hanging)
	w.startAgent("node-3", "inc-3", events.ServiceReplayer, sound)
	w.publish(events.StreamDirectories, &events.CopyMapped{Directory: d.ID, Pool: name.Pool, Node: "node-2", Role: events.Slave, Epoch: 2})
	w.eventually("the first copy is asked", func() bool { return len(hanging.log()) == 1 })
	w.publish(events.StreamDirectories, &events.CopyMapped{Directory: d.ID, Pool: name.Pool, Node: "node-3", Role: events.Slave, Epoch: 3})
	w.eventually("the second copy is asked", func() bool { return len(sound.log()) == 1 })
	w.publish(events.StreamDirectories, &events.DemotionRequested{Directory: d.ID, Pool: name.Pool})
	w.awaitState(name, "mapped", events.Slave)

	close(goOn)
	stop()
	again := newFakeHolder()
	w.startAgent("node-2", "inc-4", events.ServiceReplayer, again)
	w.eventually("the copy is held again", func() bool { return len(again.log()) == 1 })
	if copies, owners := w.count(events.StreamDirectories, "copy_fenced"), w.count(events.StreamDirectories, "directory_fenced"); copies != 1 || owners != 0 {
		t.Errorf("%d fences of copies, %d of the owner", copies, owners)
	}
	if len(sound.log()) != 1 || len(owner.log()) != 3 {
		t.Errorf("the other copy was asked %q, the owner %q", sound.log(), owner.log())
	}
}
