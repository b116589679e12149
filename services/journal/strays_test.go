package journal

import (
	"bytes"
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
)

// storeReply has JetStream answer a request at the subject of a stream, and waits until the answer is stored there.
func storeReply(t *testing.T, at *sitetest.Site, stream, subject string) {
	t.Helper()
	wantNil(t, at.Bus.Conn().PublishRequest("$JS.API.STREAM.INFO."+stream, subject, nil))
	sitetest.Eventually(t, "the reply is stored", func() bool {
		m, err := at.Bus.Last(t.Context(), stream, subject)
		return err == nil && bytes.HasPrefix(m.Data, []byte("{"))
	})
}

func TestResetGetsPastAStoredReply(t *testing.T) {
	t.Parallel()
	at, s, d, _ := owning(t, 1<<20)
	dev, written := open(t, s, "vms/prod/disk0"), pattern(1, 4096)
	write(t, dev, written, 0, true)
	storeReply(t, at, d.dir.Stream(0).Name, events.EntriesSubject(at.Node.Site.Name, d.dir.ID))
	<-later(t, dev, pattern(2, 4096), 4096, false) // it finds the reply, even if the front log has answered it

	sitetest.Eventually(t, "the error names what helps", func() bool {
		state, err := d.stateAndError()
		if state == Fenced {
			t.Fatalf("it is fenced: %v", err)
		}
		return err != nil && strings.Contains(err.Error(), "journal reset")
	})
	sitetest.Eventually(t, "reset", func() bool {
		_, err := call(t, at, d, api.JournalReset, api.JournalResetRequest{})
		return err == nil
	})
	sitetest.Eventually(t, "open again", func() bool { state, _ := d.stateAndError(); return state == Ready })
	dev = open(t, s, "vms/prod/disk0")
	if got := read(t, dev, 0, len(written)); !bytes.Equal(got, written) {
		t.Error("what was written before the reply is not there")
	}
	write(t, dev, pattern(3, 4096), 4096, true)
}

func TestStoredReplyIsNoLostWrite(t *testing.T) {
	t.Parallel()
	at, s, d, stop := owning(t, 1<<20)
	write(t, open(t, s, "vms/prod/disk0"), pattern(1, 4096), 0, true)
	stop()
	storeReply(t, at, d.dir.Stream(0).Name, events.EntriesSubject(at.Node.Site.Name, d.dir.ID))

	s, _ = start(t, at)
	d = s.start(asMaster())
	sitetest.Eventually(t, "it says what a reset gives up", func() bool {
		lost, err := call(t, at, d, api.JournalLoss, api.Nothing{})
		if lost.Lost {
			t.Fatalf("it gives up %+v", lost)
		}
		return err == nil
	})
}

func TestLocalResetGetsPastAStoredReply(t *testing.T) {
	t.Parallel()
	at, s, d, _ := owning(t, 8<<20)
	wantNil(t, setFeature(t, d, events.FeatureLocal, true))
	demand, dev := fillDisk(t, s), open(t, s, localExport)
	storeReply(t, at, d.dir.Local().Stream, d.localSubject())
	if err := <-later(t, dev, pattern(9, 4096), 4<<20, false); err == nil {
		t.Error("a write has got past the reply")
	}
	sitetest.Eventually(t, "reset", func() bool {
		if state, err := d.stateAndError(); state == Fenced {
			t.Fatalf("it is fenced: %v", err)
		}
		_, err := call(t, at, d, api.JournalResetLocal, api.Nothing{})
		return err == nil
	})
	demand(s)
}
