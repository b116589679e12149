package replayer

import (
	"slices"
	"testing"

	"tidemark/internal/harness/sitetest"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
)

// A client that sends the end of its history is registered only if the source's history includes that end. The journal
// is retained for no other client.
func TestMadeKnownOnlyWithACommonHistory(t *testing.T) {
	t.Parallel()
	east, west := levelPair(t)
	own := west.follower.followers.Get(westID).Status.Copy()
	right := *host.TipOf(own.Replica)
	otherDirectory, otherTag, otherChain, ahead := right, right, right, right
	otherDirectory.History = "another"
	otherTag.Claim.Mark.Chain++
	otherChain.End.Chain++
	ahead.End.Position++
	for client, c := range map[string]struct {
		tip    api.Tip
		linked bool
	}{
		"north.same": {right, true}, "north.life": {otherDirectory, false}, "north.tag": {otherTag, false},
		"north.chain": {otherChain, false}, "north.ahead": {ahead, false},
	} {
		reply := must[host.SyncBeginReply](east, api.SyncBegin, api.SyncBeginRequest{
			Client: client, Site: west.at.Node.Site.UUID, Mark: right.End, Tip: &c.tip,
		})
		known := func() bool {
			return slices.ContainsFunc(east.status().Clients, func(c api.Client) bool { return c.ID == client })
		}
		if reply.Linked != c.linked || reply.Stream == "" || !c.linked && known() {
			t.Errorf("%s: %+v", client, reply)
		}
		if c.linked {
			sitetest.Eventually(t, client+" is known", known)
		}
	}
}
