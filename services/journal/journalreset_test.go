package journal

import (
	"bytes"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
)

// What a journal holds before an entry that does not fit the copy is in the images after a reset.
func TestResetKeepsWhatFits(t *testing.T) {
	t.Parallel()
	at, s, d, stop := owning(t, 1<<20)
	write(t, open(t, s, "vms/prod/disk0"), pattern(1, 4096), 0, true)
	all := journalOf(t, at, d)
	last := all[len(all)-1]
	stop()
	log, end, sequence := d.opened.Journal, d.opened.Tail.Marks().Logged, d.opened.Tail.LastSequence()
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
		l, err := call[api.JournalLost](t, at, d, api.JournalLoss, api.Nothing{})
		if err == nil {
			lost = l
			_, err = call[api.JournalResetReply](t, at, d, api.JournalReset, api.JournalResetRequest{})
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
	err = d.opened.Tail.BetweenTrims(t.Context(), func(events.Position) error {
		wantNil(t, log.Keep(t.Context(), history.Last+1, history.Bytes))
		if state := must[api.JournalState](t, at, d, api.JournalStatus, api.Nothing{}); state.Bytes >= 64<<10 {
			t.Errorf("the journal holds %d bytes", state.Bytes)
		}
		keeping, err := s.shared.Keep(t.Context(), d.dir.Name, d.dir.ID, log, false)
		wantNil(t, err)
		kept, err := at.Bus.State(t.Context(), events.KeptStream(d.dir.Name, d.dir.ID))
		if said := keeping.Reply().Bytes; kept.Bytes < 4096 || kept.Bytes >= 64<<10 || said >= 64<<10 {
			t.Errorf("%d bytes are kept, and %d are said to be", kept.Bytes, said)
		}
		return err
	})
	wantNil(t, err)
}

// Several who reset a journal at once do not mix what is kept for them.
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
			_, err := rpc.Call[api.JournalResetReply](t.Context(), at.Bus.Conn(), api.HostSubject(d.dir.ID, api.JournalReset), api.JournalResetRequest{})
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
	if _, err := call[api.JournalResetReply](t, at, d, api.JournalReset, api.JournalResetRequest{}); err == nil || !strings.Contains(err.Error(), "--discard") {
		t.Errorf("a reset that keeps nothing: %v", err)
	}
	if got := len(messagesIn(t, at, d.opened.Journal.Name())); got < held {
		t.Errorf("%d of %d messages are left", got, held)
	}
	must[api.JournalResetReply](t, at, d, api.JournalReset, api.JournalResetRequest{Discard: true})
}

// A full journal can be reset while writers wait.
func TestResetOfAFullJournal(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	at := sitetest.Start(t, "east")
	s, _ := with(t, at, func(d *Deps) { d.JournalBytesMax, d.Lag = 64<<20, LagLimits{Bytes: -1} })
	d := acquire(t, s)
	create(t, d, "disk0", 32<<20)
	d.opened.writer.SetFullTimeout(time.Hour)
	register(t, s, d, "east.away", d.opened.Tail.Marks().Logged)
	waits := fillJournal(t, s, d)
	reply := must[api.JournalResetReply](t, at, d, api.JournalReset, api.JournalResetRequest{})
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
	c, err := d.openClosed(t.Context())
	wantNil(t, err)
	at.Bus.Close()
	if _, err := d.replayPart(t.Context(), c, journalPart{endOfJournal, endOfJournal}); err == nil || applier.InJournal(err) {
		t.Errorf("carried what cannot be read: %v", err)
	}
	wantNil(t, c.store.Close())
}
