package host_test

import (
	"errors"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/host"
	"tidemark/internal/store"
)

// undeletable is a file system that deletes nothing.
type undeletable struct{ vfs.FS }

var errUndeletable = errors.New("nothing is deleted here")

func (undeletable) RemoveAll(string) error { return errUndeletable }

func TestRemoveUsesTheFileSystemOfTheService(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	s := host.Service{Bus: at.Bus, Node: at.Node, Log: at.Log, FS: undeletable{vfs.OS()}}
	r, err := store.Create(vfs.OS(), at.Node.ReplicaDir(id), store.Identity{Directory: id})
	if err != nil {
		t.Fatal(err)
	}
	if err := r.Close(); err != nil {
		t.Fatal(err)
	}
	if err := s.Remove(t.Context(), id, events.DirectoryName{Pool: "vms", Path: "/prod"}); !errors.Is(err, errUndeletable) {
		t.Errorf("the removal went past the file system: %v", err)
	}
}
