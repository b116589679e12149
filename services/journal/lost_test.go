package journal

import (
	"bytes"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
)

// A disk may need longer to give up what a journal has lost than the directory waits until it is
// opened once more: what was begun is finished.
func TestGivingUpOutlastsTheWait(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	const wait = 200 * time.Millisecond
	var slow atomic.Bool
	s, _ := with(t, at, func(d *Deps) {
		d.FS = vfs.NewFaulty(vfs.OS(), func(op vfs.Op) error {
			if op.Kind == vfs.OpLock && slow.Load() {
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
	given := make(chan bool, 1)
	go func() { given <- closed.awaitReopen(t.Context(), wait, applier.ErrLostTail) }()
	sitetest.Eventually(t, "the reset is taken", func() bool {
		_, err := call[api.Nothing](t, at, closed, api.JournalReset, api.Nothing{})
		if err != nil && len(given) == 1 {
			t.Fatal(err)
		}
		return err == nil
	})
	if !<-given {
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
	log, last, site := d.opened.Journal, d.opened.Tail.LastSequence(), at.Node.Site.Name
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
		lost, err = call[api.JournalLost](t, at, d, api.JournalLoss, api.Nothing{})
		return err == nil
	})
	if end := d.closedAt(t); !lost.Lost || lost.After != end || lost.Until <= end || lost.Messages != uint64(len(held)) {
		t.Errorf("given up behind %v: %+v", end, lost)
	}
	var reply api.JournalResetReply
	sitetest.Eventually(t, "reset", func() (ok bool) {
		var err error
		reply, err = call[api.JournalResetReply](t, at, d, api.JournalReset, api.JournalResetRequest{})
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
		_, err := rpc.Call[api.Nothing](t.Context(), at.Bus.Conn(), api.JournalDiscard, discard)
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
		c, err := d.openClosed(t.Context())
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
