package replayer

import (
	"context"
	"testing"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/mirror/feed"
	"tidemark/internal/mirror/link"
	"tidemark/services/replayer/internal/follow"
)

// sourceAt is the directory at a site that is reached over its own connection.
func sourceAt(at *sitetest.Site) *follow.Source {
	wire := &link.Wire{Bus: at.Bus}
	return &follow.Source{Link: link.Over(wire, wire), Ended: context.Background(), Leave: func() {}, Directory: eastID, Timeouts: new(DefaultTimeouts())}
}

// fedSourceAt is sourceAt of a source that can be asked to feed.
func fedSourceAt(t *testing.T, at *sitetest.Site) *follow.Source {
	t.Helper()
	src := sourceAt(at)
	var err error
	if src.Link.Feeds, err = feed.NewClient(at.Bus.Conn(), src.Link.Window, at.Log); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(src.Link.Feeds.Close)
	return src
}
