package follow

import (
	"context"
	"testing"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/mirror/feed"
	"tidemark/internal/mirror/link"
	"tidemark/services/replayer/internal/config"
)

// sourceAt is the directory at a site that is reached over its own connection.
func sourceAt(at *sitetest.Site) *Source {
	wire := &link.Wire{Bus: at.Bus}
	return &Source{Link: link.Over(wire, wire), Ended: context.Background(), Leave: func() {}, Directory: eastID, Timeouts: new(config.DefaultTimeouts())}
}

// fedSourceAt is sourceAt of a source that can be asked to feed.
func fedSourceAt(t *testing.T, at *sitetest.Site) *Source {
	t.Helper()
	src := sourceAt(at)
	var err error
	if src.Link.Feeds, err = feed.NewClient(at.Bus.Conn(), src.Link.Window, at.Log); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(src.Link.Feeds.Close)
	return src
}

const eastID events.DirectoryID = "00112233aabbccdd"
