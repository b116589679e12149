package host

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/host/ages"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
)

// TestOldestGoFirst: how long a disk has to be nearly full until an image goes depends on how much of its
// time is left.
func TestOldestGoFirst(t *testing.T) {
	now := time.Unix(1000, 0)
	for _, c := range []struct {
		what string
		left time.Duration // of an hour
		full time.Duration // since when; 0: there is room
		want bool
	}{
		{"its time is over", 0, 0, true},
		{"a minute is left, and there is room", time.Minute, 0, false},
		{"a minute is left, and there is no room", time.Minute, time.Second, true},
		{"half is left, and there is no room", 30 * time.Minute, trashPressureGrace/2 - time.Second, false},
		{"half is left, and there has been no room for long", 30 * time.Minute, trashPressureGrace/2 + time.Second, true},
		{"it was just removed", time.Hour, trashPressureGrace - time.Second, false},
		{"it was just removed, and nothing else helps", time.Hour, trashPressureGrace + time.Second, true},
	} {
		pressed := time.Time{}
		if c.full > 0 {
			pressed = now.Add(-c.full)
		}
		if got := shouldDelete(c.left, time.Hour, pressed, now); got != c.want {
			t.Errorf("%s: it goes: %v", c.what, got)
		}
	}
}

// trashOf returns the trash of a copy from which images of these names were removed, in this order.
func trashOf(t *testing.T, names ...string) *Trash {
	t.Helper()
	name, folder := events.DirectoryName{Pool: "vms", Path: "/prod"}, filepath.Join(sitetest.Folder(t), "copy")
	r, err := store.Create(vfs.OS(), folder, store.Identity{Directory: "d", Name: name, History: "h"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = r.Close() })
	if err := r.Trash().SetRetention(time.Hour); err != nil {
		t.Fatal(err)
	}
	msg, at := events.TagClaimed{Tag: 0x1001, Site: "s"}.Encode(1)
	apply := func(msg []byte) {
		t.Helper()
		m, err := events.DecodeJournal(msg)
		if err == nil {
			err = r.Apply(m, 1)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	apply(msg)
	b := events.NewBatchBuilder(nil)
	for i, name := range names {
		id := events.ImageID(i + 1)
		b.Append(events.Entry{Before: []events.Position{0}, Event: events.ImageCreated{Image: id, Name: name, Size: 1 << 20, ObjectSize: 1 << 20}})
		b.Append(events.Entry{Before: []events.Position{0}, Event: events.Written{Image: id, Offset: 8192, Data: []byte{byte(id)}}})
		b.Append(events.Entry{Before: []events.Position{events.At(0x1001, uint32(3*i+1))}, Event: events.ImageRemoved{Image: id}})
	}
	msg, _ = b.Seal(0x1001, at, 0, 2)
	apply(msg)
	log := slog.New(slog.DiscardHandler)
	c := Catalog{ID: "d", Name: name, Store: r, Conflicts: OpenConflicts(vfs.OS(), folder, log)}
	trash := NewTrash(c, ages.Open(vfs.OS(), folder, r.Applied(), log), folder, DamageWatch{Log: log, Emit: func(string, events.Lifecycle, string) {}})
	trash.Free = func() (uint64, uint64, error) { return 1 << 40, 1 << 40, nil }
	return trash
}

func (t *Trash) names() (names []string) {
	for _, i := range t.list().Images {
		names = append(names, i.Name)
	}
	return names
}

// Images go when their time is over, and before it while the disk has no room; never while they are read.
func TestTrashGoes(t *testing.T) {
	trash := trashOf(t, "a", "b", "c")
	now, full, alarms := time.Now(), true, 0
	trash.Emit = func(string, events.Lifecycle, string) { alarms++ }
	trash.Free = func() (uint64, uint64, error) {
		if full {
			return 1 << 30, 1 << 40, nil
		}
		return 1 << 35, 1 << 40, nil
	}
	want := func(what string, names ...string) {
		t.Helper()
		if err := trash.expire(now); err != nil {
			t.Fatal(err)
		}
		if got := trash.names(); !slices.Equal(got, names) {
			t.Errorf("%s: %v are kept, not %v", what, got, names)
		}
	}
	want("the disk has just become full", "vms/prod/a", "vms/prod/b", "vms/prod/c")
	if _, err := trash.Read(t.Context(), api.TrashReadRequest{Image: trash.list().Images[1].Image, End: 1}); err != nil {
		t.Fatal(err)
	}
	now = now.Add(trashPressureGrace + time.Second)
	want("it stays full", "vms/prod/b")
	if alarms != 1 {
		t.Errorf("%d alarms", alarms)
	}
	full = false
	now = now.Add(trashReadGrace)
	want("there is room", "vms/prod/b")
	now = now.Add(time.Hour)
	want("only the wall clock says that its time is over", "vms/prod/b")
	trash.ranSince = func(events.Position) time.Duration { return time.Hour }
	want("its time is over")
}

// What is kept is found by a name of its own, read, and given up by it.
func TestTrashByName(t *testing.T) {
	trash := trashOf(t, "disk", "disk", "other")
	list := trash.list()
	if _, err := list.Find(trash.Catalog.Name, "disk"); fault.CodeOf(err) != fault.Usage {
		t.Errorf("two had the name: %v", err)
	}
	if found, err := list.Find(trash.Catalog.Name, "other"); err != nil || found.Image != list.Images[2].Image {
		t.Errorf("found %+v: %v", found, err)
	}
	second := list.Images[1].Image
	if found, err := list.Find(trash.Catalog.Name, second); err != nil || found.Image != second {
		t.Errorf("found %+v: %v", found, err)
	}
	piece, err := trash.Read(t.Context(), api.TrashReadRequest{Image: second, End: 1 << 20})
	if err != nil || piece.Offset != 8192 || piece.Data[0] != 2 || piece.Next != piece.Offset+uint64(len(piece.Data)) {
		t.Errorf("%d bytes at %d, then %d: %v", len(piece.Data), piece.Offset, piece.Next, err)
	}
	if rest, err := trash.Read(t.Context(), api.TrashReadRequest{Image: second, Offset: piece.Next, End: 1 << 20}); err != nil || len(rest.Data) > 0 || rest.Next != 1<<20 {
		t.Errorf("%d bytes more, then %d: %v", len(rest.Data), rest.Next, err)
	}
	if _, err := trash.Read(t.Context(), api.TrashReadRequest{Image: second, End: 1<<20 + 1}); fault.CodeOf(err) != fault.Usage {
		t.Errorf("behind the end: %v", err)
	}
	conflicts := trash.Catalog.Conflicts
	if !conflicts.Has(second) || len(conflicts.Names()) > 0 {
		t.Errorf("it is exported: %v; listed are %v", conflicts.Has(second), conflicts.Names())
	}
	if err := conflicts.Remove(second); err != nil || conflicts.Has(second) || len(trash.names()) != 2 {
		t.Errorf("after its removal %v are kept: %v", trash.names(), err)
	}
	if err := conflicts.Remove(second); fault.CodeOf(err) != fault.NotFound {
		t.Errorf("removed twice: %v", err)
	}
}

func TestBadBlockInTheTrashIsNotRestored(t *testing.T) {
	trash := trashOf(t, "a")
	if err := os.WriteFile(filepath.Join(trash.Catalog.Store.Folder(), "layers", "1.img"), make([]byte, 1<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	name := trash.list().Images[0].Image
	_, err := trash.Read(t.Context(), api.TrashReadRequest{Image: name, End: 1 << 20})
	if !errors.Is(err, syscall.EIO) || !strings.Contains(err.Error(), "export vms/prod/"+name) {
		t.Errorf("the read: %v", err)
	}
}
