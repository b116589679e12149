//go:build medium || long

package crash_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"tidemark/e2e/harness"
	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/nbd/nbdclient"
)

// claimNextTag claims the tag after the last one of a journal, as a writer would that takes the directory over, and
// returns the claim's sequence. Entries that the stopped owner had sent may just be arriving. They are valid, and the
// claim is made after them.
func claimNextTag(t *testing.T, s *harness.Site, stream string) (seq uint64) {
	t.Helper()
	js := s.JetStream()
	harness.Await(t, harness.WaitTimeout, "claim the next tag of "+stream, func() (err error) {
		seq, err = tryClaim(t, js, stream)
		return err
	})
	return seq
}

func tryClaim(t *testing.T, js jetstream.JetStream, stream string) (seq uint64, err error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), harness.WaitTimeout)
	defer cancel()
	handle, err := js.Stream(ctx, stream) // which asks how far it reaches
	if err != nil {
		return 0, err
	}
	at := handle.CachedInfo().State.LastSeq
	last, err := handle.GetMsg(ctx, at)
	if err != nil {
		return 0, err
	}
	end, err := events.DecodeJournal(last.Data)
	if err != nil {
		t.Fatal(err)
	}
	tag, err := end.Ends().Position.Tag().Next(4095)
	if err != nil {
		t.Fatal(err)
	}
	claim := events.TagClaimed{
		Tag: tag, Reason: events.TagForced, Site: "0123456789abcdef", Node: "stranger",
		Incarnation: "0123456789abcdef", Predecessor: end.Ends(),
	}
	msg, _ := claim.Encode(events.InstantOf(time.Now()))
	subject := last.Subject[:strings.LastIndexByte(last.Subject, '.')] + ".tag"
	ack, err := js.Publish(ctx, subject, msg, jetstream.WithExpectLastSequence(at))
	if err != nil {
		return 0, err
	}
	return ack.Sequence, nil
}

// journalOf returns the name of a directory's stream.
func journalOf(s *harness.Site, dir string) string {
	s.T.Helper()
	return harness.Query[struct {
		Holder struct {
			Stream string `json:"stream"`
		} `json:"holder"`
	}](s, "dir", "info", dir).Holder.Stream
}

// TestPausedOwner stops the owner of a directory under writers, lets another writer claim the next tag, and resumes the
// owner. The log refuses it, its clients get errors and its sessions are closed, and no entry of the old tag comes
// after the claim. It fails if the writer appends without an expected last sequence (package bus).
func TestPausedOwner(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	s, owner := harness.FencedSite(t)
	s.CreateImage("vms/prod/a", "16MiB")
	stream := journalOf(s, "vms/prod")
	l := harness.NewLoad(t, 16<<20, "vms/prod/a")
	w := l.Start(s)
	w.AwaitWrites(200)
	owner.Pause()
	acked := w.Acked.Load()
	seq := claimNextTag(t, s, stream)
	owner.Resume()
	awaitToldOff(t, w)
	// Answers that were on their way when it was stopped are fine, to the client and,
	// of writes that were logged by then, to the owner: two for each writer. New ones
	// are not.
	if more := w.Acked.Load() - acked; more > 2*harness.WritersPerImage {
		t.Errorf("a fenced owner acknowledged %d writes", more)
	}
	nothingAfter(t, s, stream, seq)
	harness.Await(t, harness.WaitTimeout, "the directory says that it is fenced", func() error {
		r := s.Run("dir", "info", "vms/prod", "-o", "json")
		m := s.Run("mirror", "status", "vms/prod", "-o", "json")
		return harness.Unless(strings.Contains(r.Stdout+m.Stdout, "fenced"), "%s%s", r, m)
	})
}

// TestReplacedOwner stops the owner of a directory under writers. A process on a copy of its data folder, like a
// machine restored elsewhere, takes the directory over and is written to. Then the old owner resumes. Its clients get
// errors for writes and flushes, none of its entries comes after the new owner's claim, and no replica, here or at a
// site that follows, holds any of them.
func TestReplacedOwner(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	east, owner := harness.FencedSite(t)
	west := harness.StartSite(t, "west")
	harness.Peers(t, "vms", east, west)
	east.CreateImage("vms/prod/a", "16MiB")
	west.Must("mirror", "add", "vms/prod")
	stream := journalOf(east, "vms/prod")
	l := harness.NewLoad(t, 16<<20, "vms/prod/a")
	w, idle := l.Start(east), east.Dial("vms/prod/a")
	w.AwaitWrites(200)
	owner.Pause()
	acked := w.Acked.Load()

	successor := copyOf(t, east)
	east.ServeAt(successor, "owner2", "--services", "journal", "--nats-url", east.URL(), "--nbd", "unix:"+east.Socket+"-3", "--http", "").AwaitReady(t)
	old, socket := east.Socket, east.Socket+"-3"
	east.Socket = socket
	second := l.Start(east)
	claim := lastClaim(t, east, stream)
	second.AwaitWrites(100)

	east.Socket = old
	owner.Resume()
	awaitToldOff(t, w)
	demandToldOff(t, idle)
	if more := w.Acked.Load() - acked; more > 2*harness.WritersPerImage { // see TestPausedOwner
		t.Errorf("a fenced owner acknowledged %d writes", more)
	}
	second.AwaitWrites(100)
	second.End()
	nothingOfTag(t, east, stream, claim)
	east.Socket = socket
	l.DemandComplete(east)
	harness.AwaitLevel(t, east, west, "vms/prod")
	l.DemandComplete(west)
	sitetest.RequireSingleHost(t, east.JetStream().Conn())
}

// awaitToldOff waits until all writers of a fenced owner were told.
func awaitToldOff(t *testing.T, w *harness.Writing) {
	t.Helper()
	ended := make(chan struct{})
	go func() { w.Working.Wait(); close(ended) }()
	select {
	case <-ended:
	case <-time.After(harness.WaitTimeout):
		t.Fatal("the fenced owner keeps its clients waiting")
	}
	if w.Failure() == nil {
		t.Error("the clients of a fenced owner were not told")
	}
}

// demandToldOff demands that a session of a fenced owner is refused a write, and a flush.
func demandToldOff(t *testing.T, idle *nbdclient.Conn) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), harness.WaitTimeout)
	defer cancel()
	if err := idle.WriteAt(ctx, make([]byte, 4096), 0, false); err == nil {
		t.Error("a fenced owner took a write")
	}
	if err := idle.Flush(ctx); err == nil {
		t.Error("a fenced owner answered a flush")
	}
}

// copyOf copies the data folder of a site, whose owner is stopped, and returns the copy.
func copyOf(t *testing.T, s *harness.Site) string {
	t.Helper()
	to := filepath.Join(s.Dir, "copy")
	for _, name := range []string{"node.id", "replicas"} {
		from := filepath.Join(s.Data(), name)
		info, err := os.Stat(from)
		if err == nil && info.IsDir() {
			err = os.CopyFS(filepath.Join(to, name), os.DirFS(from))
		} else if err == nil {
			err = errors.Join(os.MkdirAll(to, 0o700), os.Link(from, filepath.Join(to, name)))
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	return to
}

// lastClaim returns the sequence of the last tag in a journal.
func lastClaim(t *testing.T, s *harness.Site, stream string) uint64 {
	t.Helper()
	last := uint64(0)
	for line := range strings.Lines(s.Must("events", "--stream", stream)) {
		if m := harness.DecodeLine(t, line); m.Kind == "tag" {
			last = m.Sequence
		}
	}
	return last
}

// nothingOfTag fails the test if entries of an earlier tag come after a claim.
func nothingOfTag(t *testing.T, s *harness.Site, stream string, claim uint64) {
	t.Helper()
	batches := 0
	var tag any
	for line := range strings.Lines(s.Must("events", "--stream", stream)) {
		m := harness.DecodeLine(t, line)
		switch {
		case m.Sequence == claim:
			tag = m.Event["tag"]
		case m.Sequence > claim && m.Kind == "batch":
			batches++
			if m.Event["tag"] != tag {
				t.Errorf("the old owner wrote behind the claim of tag %v: %.300s", tag, line)
			}
		}
	}
	if batches == 0 {
		t.Errorf("nothing stands behind the claim of tag %v", tag)
	}
}

// nothingAfter fails the test if a journal holds entries after a claim.
func nothingAfter(t *testing.T, s *harness.Site, stream string, claim uint64) {
	t.Helper()
	for line := range strings.Lines(s.Must("events", "--stream", stream)) {
		if m := harness.DecodeLine(t, line); m.Sequence > claim && m.Kind == "batch" {
			t.Errorf("the old owner wrote behind the claim: %.300s", line)
		}
	}
}
