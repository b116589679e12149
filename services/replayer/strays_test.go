package replayer

import (
	"bytes"
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
)

func TestResyncGetsPastAStoredReply(t *testing.T) {
	t.Parallel()
	east, west := newPair(t)
	withTwoBlocks(east, west)
	stream := events.JournalStream(events.DirectoryName{Pool: "vms", Path: "/prod"}, west.id)
	subject := events.EntriesSubject("west", west.id)
	if err := west.at.Bus.Conn().PublishRequest("$JS.API.STREAM.INFO."+stream, subject, nil); err != nil {
		t.Fatal(err)
	}
	sitetest.Eventually(t, "the reply is stored", func() bool {
		m, err := west.at.Bus.Last(t.Context(), stream, subject)
		return err == nil && bytes.HasPrefix(m.Data, []byte("{"))
	})
	east.write("disk0", blockOf("third"), 0)
	sitetest.Eventually(t, "the error names what helps", func() bool {
		status, err := ask(west, api.DirectoryStatus, api.Nothing{})
		return err == nil && strings.Contains(status.Error.String(), "mirror resync")
	})
	west.resync(1, false)
	west.sameAs(east)
}
