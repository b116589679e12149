package journal

import (
	"bytes"
	"os"
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
)

// Every acquire of a clone names its source. Once it was opened, a node without its files neither builds it again
// nor begins an empty one, and it goes on where they are.
func TestCloneIsBuiltOnce(t *testing.T) {
	t.Parallel()
	at, s, source, stop := owning(t, 1<<20)
	old, own := pattern(1, 4096), pattern(2, 4096)
	dev := open(t, s, "vms/prod/disk0")
	write(t, dev, old, 0, true)
	wantNil(t, dev.Close(t.Context()))
	mark := must[api.NamedMoment](t, at, source, api.MarkSet, api.MarkRequest{Name: "then"})
	clone := &events.AcquireRequested{
		Assignment: events.Assignment{Operation: "2", Directory: "ffeeddccbbaa0011", Role: events.Master, Epoch: 1}, Pool: "vms", Path: "/clone",
		ClonedFrom: &events.Source{Directory: source.dir.ID, Name: "vms/prod", Position: mark.Position, Node: at.Node.Name},
	}
	_, err := s.Acquire(t.Context(), clone)
	wantNil(t, err)
	dev = open(t, s, "vms/clone/disk0")
	write(t, dev, own, 4096, true)
	wantNil(t, dev.Close(t.Context()))
	_, _, err = s.Release(t.Context(), &events.ReleaseRequested{Assignment: clone.Assignment, Pool: "vms", Path: "/clone"})
	wantNil(t, err)

	refused := func(at *sitetest.Site, s *Service) {
		t.Helper()
		folder := at.Node.ReplicaDir(clone.Directory)
		if _, err := s.Acquire(t.Context(), clone); fault.CodeOf(err) != fault.Corrupt || !strings.Contains(err.Error(), folder) {
			t.Fatalf("node %s, without the files: %v", at.Node.Name, err)
		}
		release := &events.ReleaseRequested{Assignment: clone.Assignment, Pool: "vms", Path: "/clone", ClonedFrom: clone.ClonedFrom, Remove: true, IfEmpty: true}
		if _, _, err := s.Release(t.Context(), release); err == nil {
			t.Errorf("node %s has removed it as empty", at.Node.Name)
		}
		release.Remove, release.IfEmpty, release.Demote = false, false, true
		if _, _, err := s.Release(t.Context(), release); err != nil {
			t.Errorf("node %s cannot give it up, to follow another site's copy: %v", at.Node.Name, err)
		}
		if _, err := os.Stat(folder); !os.IsNotExist(err) {
			t.Fatalf("node %s has made a copy: %v", at.Node.Name, err)
		}
	}
	folder := at.Node.ReplicaDir(clone.Directory)
	wantNil(t, os.Rename(folder, folder+".away"))
	refused(at, s)

	first := at.Node
	at.Node.Name, at.Node.Data, at.Node.Incarnation = "n2", t.TempDir(), "inc-2"
	second, stopSecond := start(t, at)
	refused(at, second)
	stopSecond()

	stop()
	at.Node = first
	wantNil(t, os.Rename(folder+".away", folder))
	s, _ = start(t, at)
	_, err = s.Acquire(t.Context(), clone)
	wantNil(t, err)
	if !bytes.Equal(read(t, open(t, s, "vms/clone/disk0"), 0, 8192), append(old, own...)) {
		t.Error("the clone is not what it was")
	}
}
