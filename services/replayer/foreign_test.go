package replayer

import (
	"fmt"
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/host"
	"tidemark/internal/store"
	"tidemark/services/replayer/internal/follow"
	"tidemark/services/replayer/internal/standby"
)

func TestCopyOfAnotherDirectoryIsLeftAlone(t *testing.T) {
	t.Parallel()
	n1, _ := ownerWithImage(t, newParty(t, "east", eastID))
	n2 := n1.neighbour("n2")
	dir := host.NewDirectory(n2.follower.shared, &events.AcquireRequested{Assignment: n2.assignment(events.Slave, true), Pool: "vms", Path: "/prod"})
	other := store.Identity{Directory: "0123456789abcdef", Name: events.DirectoryName{Pool: "vms", Path: "/other"}, History: "h"}
	st, err := store.Create(vfs.OS(), dir.Folder(), other)
	if err != nil {
		t.Fatal(err)
	}
	if err := st.Close(); err != nil {
		t.Fatal(err)
	}
	named := func(what string, result any) {
		t.Helper()
		if !strings.Contains(fmt.Sprint(result), "another directory, vms/other") {
			t.Fatalf("%s: %v", what, result)
		}
	}
	named("removing the standby", standby.Remove(t.Context(), &follow.Directory{Directory: dir}, nil))
	named("removing the directory", dir.Service.Remove(t.Context(), dir.ID, dir.Name))
	named("discarding the copy", n2.follower.discard(t.Context(), dir.ID, dir.Name))
	n2.seat(events.Master)
	named("the standby", n2.awaitCondition(events.CopyFaulty))
	n2.unseat(false)
	if id, _, err := store.Peek(vfs.OS(), dir.Folder()); err != nil || id != other {
		t.Errorf("the folder holds %+v: %v", id, err)
	}
}
