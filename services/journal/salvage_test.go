package journal

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/vfs/vfstest"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
)

// A disk may need longer to give up what a journal has lost than the directory waits until it is
// opened once more: what was begun is finished.
func TestGivingUpOutlastsTheWait(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	at := sitetest.Start(t, "east")
	const wait = 200 * time.Millisecond
	var slow atomic.Bool
	s, _ := with(t, at, func(d *Deps) {
		d.FS = vfstest.NewFaulty(vfs.OS(), func(op vfstest.Op) error {
			if op.Kind == vfstest.OpLock && slow.Load() {
				<-time.After(2 * wait)
			}
			return nil
		})
	})
	d := acquire(t, s)
	create(t, d, "disk0", 1<<20)
	release(t, s, d, false)

	slow.Store(true)
	closed := newDirectory(s, asMaster())
	givenUp := make(chan bool, 1)
	answered, stop := context.WithCancel(t.Context())
	go func() { // A busy machine can miss one wait. The directory, too, waits again after each failed opening.
		reset := false
		for !reset && answered.Err() == nil {
			reset = closed.awaitReopen(t.Context(), wait, applier.ErrLostTail)
		}
		givenUp <- reset
	}()
	sitetest.Eventually(t, "the reset is taken", func() bool {
		_, err := call(t, at, closed, api.JournalReset, api.Nothing{})
		if err != nil && len(givenUp) == 1 {
			t.Fatal(err)
		}
		return err == nil
	})
	stop()
	if !<-givenUp {
		t.Error("the directory does not know that its journal was reset")
	}
	acquire(t, s)
}

// What a journal holds is carried into the images up to where it cannot be read; the rest is given up by
// name, and kept.
func TestResetOfADamagedJournal(t *testing.T) {
	t.Parallel()
	at, s, d, stop := owning(t, 1<<20)
	written := pattern(1, 4096)
	write(t, open(t, s, "vms/prod/disk0"), written, 0, true)
	stop()
	log, last, site := d.opened.Journal, d.opened.Applier.LastSequence(), at.Node.Site.Name
	if _, err := log.Append(t.Context(), events.EntriesSubject(site, d.dir.ID), []byte("\x9bnot a message"), last); err != nil {
		t.Fatal(err)
	}
	held := messagesIn(t, at, log.Name())

	s, _ = start(t, at)
	d = s.start(asMaster())
	sitetest.Eventually(t, "the error names what helps", func() bool {
		_, err := d.stateAndError()
		return err != nil && strings.Contains(err.Error(), "journal reset --keep east vms/prod")
	})
	var lost api.JournalLost
	sitetest.Eventually(t, "it says what is given up", func() (ok bool) {
		var err error
		lost, err = call(t, at, d, api.JournalLoss, api.Nothing{})
		return err == nil
	})
	if end := d.closedAt(t); !lost.Lost || lost.After != end || lost.Until <= end || lost.Messages != uint64(len(held)) {
		t.Errorf("given up behind %v: %+v", end, lost)
	}
	var reply api.JournalResetReply
	sitetest.Eventually(t, "reset", func() (ok bool) {
		var err error
		reply, err = call(t, at, d, api.JournalReset, api.JournalResetRequest{})
		return err == nil
	})
	sitetest.Eventually(t, "open again", func() bool { state, _ := d.stateAndError(); return state == Ready })
	if got := read(t, open(t, s, "vms/prod/disk0"), 0, len(written)); !bytes.Equal(got, written) {
		t.Error("what the journal held before the damage is not there")
	}

	name := events.KeptStream(d.dir.Name, d.dir.ID)
	if kept := messagesIn(t, at, name); len(kept) != len(held) || !bytes.Equal(kept[len(kept)-1], held[len(held)-1]) {
		t.Errorf("%d of %d messages are kept as %q", len(kept), len(held), reply.Kept)
	}
	discard := api.JournalDiscardRequest{DirectoryName: d.dir.Name, Directory: d.dir.ID, Kept: reply.Kept}
	for _, want := range []fault.Code{"", fault.NotFound} {
		err := api.JournalDiscard.Do(t.Context(), api.ToSite(at.Bus.Conn()), discard)
		if (err == nil) != (want == "") || err != nil && fault.CodeOf(err) != want {
			t.Errorf("discard: %v, want %q", err, want)
		}
	}
}

// closedAt returns up to where the copy of a directory that is closed has everything.
func (d *directory) closedAt(t *testing.T) events.Position {
	t.Helper()
	var at events.Position
	sitetest.Eventually(t, "the copy can be opened", func() bool {
		c, err := d.openOffline(t.Context())
		if err != nil { // it is tried just now
			return false
		}
		at = c.store.Applied().Position
		return c.store.Close() == nil
	})
	return at
}

func messagesIn(t *testing.T, at *sitetest.Site, stream string) (all [][]byte) {
	t.Helper()
	if _, err := at.Bus.Readable(t.Context(), stream, 0, func(m bus.Message) error {
		all = append(all, bytes.Clone(m.Data))
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	return all
}

// A node that lost its directory while it was told to give the journal up drops nothing of it: that is its
// successor's.
func TestResetByAFencedNode(t *testing.T) {
	t.Parallel()
	at, _, d, stop := owning(t, 1<<20)
	stop()
	held := messagesIn(t, at, d.opened.Journal.Name())
	s, _ := start(t, at)
	late := newDirectory(s, asMaster())
	at.Fence(t, d.dir.ID, asMaster().Epoch)
	if _, err := late.giveUpJournal(t.Context(), true); !errors.Is(err, applier.ErrFenced) {
		t.Errorf("it is not refused: %v", err)
	}
	if left := messagesIn(t, at, d.opened.Journal.Name()); len(left) != len(held) {
		t.Errorf("%d of %d messages are left", len(left), len(held))
	}
}

// Every acquire of a clone names its source. Once it was opened, a node without its files neither builds it again
// nor begins an empty one, and it goes on where they are.
func TestCloneIsBuiltOnce(t *testing.T) {
	t.Parallel()
	at, s, source, stop := owning(t, 1<<20)
	old, own := pattern(1, 4096), pattern(2, 4096)
	dev := open(t, s, "vms/prod/disk0")
	write(t, dev, old, 0, true)
	wantNil(t, dev.Close(t.Context()))
	mark := must(t, at, source, api.MarkSet, api.MarkRequest{Name: "then"})
	clone := &events.AcquireRequested{
		Operation: "2", Directory: "ffeeddccbbaa0011", Role: events.Master, Epoch: 1, Pool: "vms", Path: "/clone",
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
	at.Node.Name, at.Node.Data, at.Node.Incarnation = "n2", sitetest.Folder(t), "inc-2"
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

// An owner's copy without its metadata is not taken for a new one: it is refused with what is
// missing, nothing of it is deleted, and with its metadata back it has all that it had. Until
// then the directory can be given up, so that another site's copy can be followed.
func TestCopyWithoutMetadataIsKept(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	s, stop := start(t, at)
	d := acquire(t, s)
	create(t, d, "disk0", 1<<20)
	write(t, open(t, s, "vms/prod/disk0"), pattern(1, 4096), 0, true)
	stop()

	dir := at.Node.ReplicaDir(d.dir.ID)
	meta, moved := filepath.Join(dir, "meta.db"), filepath.Join(sitetest.Folder(t), "meta.db")
	wantNil(t, os.Rename(meta, moved))
	s, stop = start(t, at)
	request := &events.AcquireRequested{
		Directory: d.dir.ID, Role: events.Master, Pool: d.dir.Name.Pool, Path: d.dir.Name.Path,
	}
	ctx, cancel := context.WithTimeout(t.Context(), sitetest.WaitTimeout)
	defer cancel()
	if _, err := s.Acquire(ctx, request); !errors.Is(err, store.ErrLost) || !strings.Contains(err.Error(), dir) {
		t.Errorf("acquire: %v", err)
	}
	for _, remove := range []bool{false, true} {
		_, _, err := s.Release(ctx, &events.ReleaseRequested{
			Assignment: request.Assignment, Pool: d.dir.Name.Pool, Path: d.dir.Name.Path, Demote: !remove, Remove: remove, IfEmpty: remove,
		})
		if (err != nil) != remove {
			t.Errorf("release, to remove what is empty: %v: %v", remove, err)
		}
	}
	stop()
	if layers, err := os.ReadDir(filepath.Join(dir, "layers")); err != nil || len(layers) == 0 {
		t.Errorf("%d layers are left, %v", len(layers), err)
	}

	wantNil(t, os.Rename(moved, meta))
	s, _ = start(t, at)
	if d = acquire(t, s); len(d.opened.Store.Images()) != 1 {
		t.Error("the image is gone")
	}
}

// What a journal holds before an entry that does not fit the copy is in the images after a reset.
func TestResetKeepsWhatFits(t *testing.T) {
	t.Parallel()
	at, s, d, stop := owning(t, 1<<20)
	write(t, open(t, s, "vms/prod/disk0"), pattern(1, 4096), 0, true)
	all := journalOf(t, at, d)
	last := all[len(all)-1]
	stop()
	log, end, sequence := d.opened.Journal, d.opened.Applier.Marks().Logged, d.opened.Applier.LastSequence()
	data, version := pattern(2, 4096), last.position
	for _, before := range []events.Position{version, 12345} { // the second one does not fit
		b := events.NewBatchBuilder(nil)
		b.Append(events.Entry{Before: []events.Position{before}, Event: events.Written{Image: last.Event.(events.Written).Image, Offset: 8192, Data: data}})
		message, mark := b.Seal(end.Position.Tag(), end, 0, events.InstantOf(time.Now()))
		var err error
		if sequence, err = log.Append(t.Context(), events.EntriesSubject(at.Node.Site.Name, d.dir.ID), message, sequence); err != nil {
			t.Fatal(err)
		}
		end, data = mark, pattern(3, 4096)
	}
	s, _ = start(t, at)
	d = s.start(asMaster())
	var lost api.JournalLost
	sitetest.Eventually(t, "reset", func() bool {
		od, err := call(t, at, d, api.JournalLoss, api.Nothing{})
		if err == nil {
			lost = od
			_, err = call(t, at, d, api.JournalReset, api.JournalResetRequest{})
		}
		return err == nil
	})
	if !lost.Lost || lost.After != end.Position-1 || lost.Until != end.Position {
		t.Errorf("given up behind the entry before %v: %+v", end.Position, lost)
	}
	sitetest.Eventually(t, "open again", func() bool { state, _ := d.stateAndError(); return state == Ready })
	if got := read(t, open(t, s, "vms/prod/disk0"), 8192, 4096); !bytes.Equal(got, pattern(2, 4096)) {
		t.Error("what the journal held before the entry that does not fit is not there")
	}
}

// History counts in no status, and a reset keeps no copy of it.
func TestHistoryIsNoPartOfTheJournal(t *testing.T) {
	t.Parallel()
	at, s, d, _ := owning(t, 1<<20)
	dev, log := open(t, s, "vms/prod/disk0"), d.opened.Journal
	write(t, dev, pattern(1, 64<<10), 0, true)
	history, err := log.State(t.Context())
	wantNil(t, err)
	write(t, dev, pattern(2, 4096), 0, true)
	err = d.opened.Applier.BetweenTrims(t.Context(), func(events.Position) error {
		wantNil(t, log.Keep(t.Context(), history.Last+1, history.Bytes))
		if state := must(t, at, d, api.JournalStatus, api.Nothing{}); state.Bytes >= 64<<10 {
			t.Errorf("the journal holds %d bytes", state.Bytes)
		}
		keeping, err := s.shared.ArchiveJournal(t.Context(), d.dir.Name, d.dir.ID, log, false)
		wantNil(t, err)
		kept, err := at.Bus.State(t.Context(), events.KeptStream(d.dir.Name, d.dir.ID))
		if said := keeping.Reply().Bytes; kept.Bytes < 4096 || kept.Bytes >= 64<<10 || said >= 64<<10 {
			t.Errorf("%d bytes are kept, and %d are said to be", kept.Bytes, said)
		}
		return err
	})
	wantNil(t, err)
}

// Concurrent resets of a journal do not mix their saved files.
func TestResetsAtOnce(t *testing.T) {
	t.Parallel()
	at, s, d, _ := owning(t, 1<<20)
	dev := open(t, s, "vms/prod/disk0")
	for range 300 {
		write(t, dev, pattern(1, 4096), 0, false)
	}
	var asking sync.WaitGroup
	for range 4 {
		asking.Go(func() {
			err := api.JournalReset.Do(t.Context(), api.ToHost(at.Bus.Conn(), d.dir.ID), api.JournalResetRequest{})
			if err != nil && fault.CodeOf(err) != fault.Busy {
				t.Error(err)
			}
		})
	}
	asking.Wait()
	var pieces []string
	_, err := at.Bus.Readable(t.Context(), events.KeptStream(d.dir.Name, d.dir.ID), 0, func(m bus.Message) error {
		pieces = append(pieces, m.Subject)
		return nil
	})
	wantNil(t, err)
	pieces = slices.Compact(pieces)
	if slices.Sort(pieces); len(pieces) == 0 || len(slices.Compact(slices.Clone(pieces))) != len(pieces) {
		t.Errorf("a kept journal lies in several pieces: %v", pieces)
	}
}

// A journal that cannot be kept stays, unless it is to be dropped: that there is no room is another matter.
func TestResetThatCannotKeep(t *testing.T) {
	t.Parallel()
	at, s, d, _ := owning(t, 1<<20)
	write(t, open(t, s, "vms/prod/disk0"), pattern(1, 4096), 0, true)
	m, err := jetstream.New(at.Bus.Conn())
	wantNil(t, err)
	_, err = m.CreateStream(t.Context(), jetstream.StreamConfig{Name: "inTheWay", Subjects: []string{events.KeptSubject(at.Node.Site.Name, d.dir.ID, "*")}})
	wantNil(t, err)
	held := len(messagesIn(t, at, d.opened.Journal.Name()))
	if _, err := call(t, at, d, api.JournalReset, api.JournalResetRequest{}); err == nil || !strings.Contains(err.Error(), "--discard") {
		t.Errorf("a reset that keeps nothing: %v", err)
	}
	if got := len(messagesIn(t, at, d.opened.Journal.Name())); got < held {
		t.Errorf("%d of %d messages are left", got, held)
	}
	must(t, at, d, api.JournalReset, api.JournalResetRequest{Discard: true})
}

// A full journal can be reset while writers wait.
func TestResetOfAFullJournal(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	at := sitetest.Start(t, "east")
	s, _ := with(t, at, func(d *Deps) { d.JournalBytesMax, d.Lag = 64<<20, LagLimits{Bytes: -1} })
	d := acquire(t, s)
	create(t, d, "disk0", 32<<20)
	d.opened.writer.SetFullTimeout(time.Hour)
	register(t, s, d, "east.away", d.opened.Applier.Marks().Logged)
	waits := fillJournal(t, s, d)
	reply := must(t, at, d, api.JournalReset, api.JournalResetRequest{})
	if reply.Kept == "" {
		t.Errorf("%+v", reply)
	}
	wantNil(t, <-waits)
}

// A journal that cannot be read just now has lost nothing.
func TestSalvageWithoutTheLog(t *testing.T) {
	t.Parallel()
	at, s, _, stop := owning(t, 1<<20)
	stop()
	d := newDirectory(s, asMaster())
	c, err := d.openOffline(t.Context())
	wantNil(t, err)
	at.Bus.Close()
	if _, err := d.replayPart(t.Context(), c, journalPart{endOfJournal, endOfJournal}); err == nil || applier.IsJournalError(err) {
		t.Errorf("carried what cannot be read: %v", err)
	}
	wantNil(t, c.store.Close())
}

// The copy counts as faulty, so that another master takes over.
func TestOwnerRefusesACopyOfAnotherDirectory(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	s, stop := start(t, at)
	d := acquire(t, s)
	stop()
	const other = "fedcba9876543210"
	wantNil(t, os.Rename(d.dir.Folder(), at.Node.ReplicaDir(other)))
	s, _ = start(t, at)
	_, err := s.Acquire(t.Context(), &events.AcquireRequested{Directory: other, Role: events.Master, Pool: "vms", Path: "/other"})
	if diagnose(err).Condition != events.CopyFaulty || !strings.Contains(err.Error(), "another directory, vms/prod") || strings.Contains(err.Error(), "`tidemark") {
		t.Error(err)
	}
}
