package replayer

import (
	"os"
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/proto/api"
)

// A site's data folder is copied, and both copies run. The primary retains its journal for the lagging one, whichever
// reports last, and all three report the duplicate.
func TestOneSiteRunsTwice(t *testing.T) {
	t.Parallel()
	east, west := newPair(t)
	east.own("")
	must(east, api.ImageCreate, api.ImageCreateRequest{Image: "disk0", Size: 8 << 20})
	west.follow()
	west.sameAs(east)
	west.stop()
	folder := sitetest.Folder(t)
	if err := os.CopyFS(folder, os.DirFS(west.at.Node.Data)); err != nil {
		t.Fatal(err)
	}
	twin := newPartyAt(t, sitetest.StartIn(t, "west", folder), westID)
	west.restartFollower()
	west.follow()
	twin.follow()
	commit := func(p *party) events.Position {
		t.Helper()
		own := p.follower.followers.All()[0].Status.Copy()
		if own == nil {
			return 0
		}
		if _, err := own.Applier.Commit(t.Context()); err != nil {
			t.Fatal(err)
		}
		return own.Applier.Marks().Committed.Position
	}
	told := func(p *party) bool {
		return strings.Contains(must(p, api.DirectoryStatus, api.Nothing{}).Error.String(), "two running copies call themselves west.node")
	}
	sitetest.Eventually(t, "each of them says so", func() bool {
		east.write("disk0", []byte("more"), 0)
		commit(twin)
		commit(west)
		return told(east) && told(west) && told(twin)
	})
	for range 3 {
		east.write("disk0", []byte("yet more"), 0)
		west.sameAs(east)
		ahead := commit(west)
		clients := map[string]events.Position{}
		sitetest.Eventually(t, "the primary knows how far west is", func() bool {
			for _, c := range must(east, api.DirectoryStatus, api.Nothing{}).Followers {
				clients[c.ID] = c.Position
			}
			return clients["west.node"] >= ahead
		})
		lagging := twin.follower.followers.All()[0].Status.Marks().Committed.Position
		if kept, known := clients["west.node@2"]; !known || kept > lagging {
			t.Errorf("west has committed %v and its twin %v, and the journal is kept for %v", ahead, lagging, clients)
		}
	}
}
