package streamrepair

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/cluster/site"
	"tidemark/internal/store"
)

func TestCopyThatCannotBeOpenedIsNotBroken(t *testing.T) {
	t.Parallel()
	data := t.TempDir()
	dir := site.Node{Data: data}.ReplicaDir("d")
	meta := filepath.Join(dir, "meta.db") // a link to itself, which not even root can open
	if err := errors.Join(os.MkdirAll(dir, 0o700), os.Symlink(meta, meta)); err != nil {
		t.Fatal(err)
	}
	s := &survey{}
	if err := s.scanCopies(data); !errors.Is(err, syscall.ELOOP) || len(s.broken) > 0 {
		t.Errorf("%d copies count as broken: %v", len(s.broken), err)
	}
}

// A seat that was vacated is not said to be held, and the one that a take-over left is.
func TestSeatsAfterATakeOver(t *testing.T) {
	t.Parallel()
	d := leftWith(t, events.StreamDirectories, 1, nil,
		&events.DirectoryCreated{Directory: "d", Pool: "vms", Path: "/a"},
		&events.DirectoryMapped{Directory: "d", Pool: "vms", Node: "n1", Role: events.Master, Epoch: 1},
		&events.CopyMapped{Directory: "d", Pool: "vms", Node: "n2", Role: events.Master, Epoch: 2},
		&events.CopyMapped{Directory: "d", Pool: "vms", Node: "n3", Role: events.Slave, Epoch: 3},
		&events.CopyUnmapped{Directory: "d", Pool: "vms", Node: "n3"},
		&events.DirectoryMapped{Directory: "d", Pool: "vms", Node: "n2", Role: events.Master, Epoch: 5, TakeOver: &events.TakeOver{From: "n1"}},
	).directories()["d"]
	got := ""
	for _, s := range d.seats() {
		if s.node != "" {
			got += fmt.Sprintln(s.id.Token(), s.node, s.epoch)
		}
	}
	if want := "d n2 5\nd@n1 n1 4\n"; got != want {
		t.Errorf("the seats are %q, want %q", got, want)
	}
}

func TestCopyOfAnotherDirectoryIsNoEvidence(t *testing.T) {
	t.Parallel()
	data := t.TempDir()
	if err := must(store.Create(vfs.OS(), site.Node{Data: data}.ReplicaDir("d"), store.Identity{Directory: "e"}))(t).Close(); err != nil {
		t.Fatal(err)
	}
	if err := new(survey).scanCopies(data); err == nil || !strings.Contains(err.Error(), "another directory") {
		t.Error(err)
	}
}
