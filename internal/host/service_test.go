package host_test

import (
	"errors"
	"os"
	"slices"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/cluster/site"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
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

// A trim that comes between looking at the log and reading its first message is no reason
// to refuse to say how the journal is.
func TestJournalStatusDuringATrim(t *testing.T) {
	t.Parallel()
	own, _ := filled(t)
	site := sitetest.Start(t, "east")
	name := events.JournalStream(own.Name, id)
	subject := events.JournalSubject(site.Node.Site.Name, id)
	log, err := site.Bus.OpenLog(t.Context(), events.Stream{Name: name, Subjects: []string{subject + ".>"}, MaxBytes: 1 << 20})
	if err != nil {
		t.Fatal(err)
	}
	at := events.Mark{}
	for n := range uint64(3) {
		message, next := events.TagClaimed{Tag: events.Tag(0x1001 + n*0x10), Site: "s", Predecessor: at}.Encode(events.Instant(n + 1))
		if _, err := log.Append(t.Context(), subject+".x", message, n); err != nil {
			t.Fatal(err)
		}
		at = next
	}
	trimmed := uint64(1)
	own.Journal = &host.Journal{Log: log, Condition: func() host.JournalCondition {
		trimmed++
		if err := log.Trim(t.Context(), trimmed); err != nil {
			t.Error(err)
		}
		return host.JournalCondition{State: "ready", Head: at}
	}}
	serve(t, site, slices.Concat(own.Handlers(), own.Refusals()))
	for n := uint64(1); n < 3; n++ {
		status, err := ask(t, site, api.JournalStatus, api.Nothing{})
		if want := events.At(events.Tag(0x1001+n*0x10), 0); err != nil || status.Minimum != want {
			t.Errorf("after %d trims the journal begins at %v, want %v: %v", n, status.Minimum, want, err)
		}
	}
}

func TestNodeStartsAfterTheFolderOfItsCopiesWasRestored(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	if err := site.Remember(at.Node.Data, at.Node.Site, true); err != nil {
		t.Fatal(err)
	}
	st, err := store.Create(vfs.OS(), at.Node.ReplicaDir(id), store.Identity{Directory: id})
	if err != nil {
		t.Fatal(err)
	}
	host.Service{Node: at.Node, Log: at.Log}.WatchFiles(st)
	if err := os.RemoveAll(at.Node.ReplicaDir("")); err != nil {
		t.Fatal(err)
	}
	_, err = st.HeldFiles().Restore()
	if err := errors.Join(err, st.Close()); err != nil {
		t.Fatal(err)
	}
	if _, err := site.Examine(at.Node.Data); err != nil {
		t.Error(err)
	}
}
