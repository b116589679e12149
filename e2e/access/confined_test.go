//go:build medium || long

package access_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"tidemark/e2e/harness"
	"tidemark/events"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/host/source"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// peerAt returns a site's record of a peer.
func peerAt(s, peer *harness.Site) api.Peer {
	s.T.Helper()
	all := harness.Query[[]api.Peer](s, "mirror", "peer", "list", "vms")
	return all[slices.IndexFunc(all, func(p api.Peer) bool { return p.Site == peer.Name })]
}

// awaitConfined waits until a site keeps a peer from its JetStream.
func awaitConfined(s, peer *harness.Site) {
	s.T.Helper()
	stream := journalAt(s)
	harness.Await(s.T, harness.WaitTimeout, s.Name+" confines "+peer.Name, func() error {
		nc := awaitLogin(s, peer.KeyAt(s))
		defer nc.Close()
		if err := nc.Publish("$JS.API.STREAM.INFO."+stream, nil); err != nil {
			return err
		}
		return harness.Unless(nc.Flush() == nil && nc.LastError() != nil && peerAt(s, peer).Confined, "it may ask JetStream")
	})
}

func journalAt(s *harness.Site) string {
	s.T.Helper()
	name, _ := events.ParseDirectory(harness.ClusterDirectory)
	return events.JournalStream(name, harness.DirectoryID(s, harness.ClusterDirectory))
}

// demandResync rebuilds a replica, whose new copy reads the primary's journal.
func demandResync(primary, replica *harness.Site) {
	primary.T.Helper()
	finished := func() int {
		return strings.Count(replica.Must("events", "--stream", events.StreamLifecycle, "-o", "json"), `"`+string(events.ResyncEnded)+`"`)
	}
	before := finished()
	replica.Must("mirror", "resync", harness.ClusterDirectory)
	harness.Await(replica.T, harness.WaitTimeout, replica.Name+" has resynced", func() error {
		return harness.Unless(finished() > before, "%s", replica.Must("mirror", "status", harness.ClusterDirectory))
	})
	demandMirrored(primary, replica, "resynced at "+replica.Name)
}

// directReplies sends requests to JetStream and to a host, and names the subjects of the site's journal for the replies.
func directReplies(s *harness.Site, nc *nats.Conn) {
	s.T.Helper()
	id, stream := harness.DirectoryID(s, harness.ClusterDirectory), journalAt(s)
	for _, request := range []string{
		"$JS.API.STREAM.INFO." + stream, "$JS.API.STREAM.MSG.GET." + stream, "$JS.API.CONSUMER.CREATE." + stream + ".c",
		"$JS.API.CONSUMER.INFO." + stream + ".c", "$JS.API.CONSUMER.DELETE." + stream + ".c",
		api.HostSubject(id, api.DirectoryStatus), api.HostSubject(id, source.SyncJournal), api.HostSubject(id, api.Pattern("sync.unknown")),
		api.SharedList.At("vms").Subject(),
	} {
		for _, reply := range []string{events.EntriesSubject(s.Name, id), events.TagSubject(s.Name, id)} {
			if err := nc.PublishRequest(request, reply, []byte("{}")); err != nil {
				s.T.Fatal(err)
			}
		}
	}
	if err := nc.Flush(); err != nil {
		s.T.Fatal(err)
	}
}

// demandNoForgery sends requests from north in the names of west and of east itself, and demands their refusal.
func demandNoForgery(t *testing.T, east, west, north *harness.Site) {
	t.Helper()
	id := harness.DirectoryID(east, harness.ClusterDirectory)
	host := api.AsFollower(api.ToHost(awaitLogin(east, north.KeyAt(east)), id), events.RevisionNewest)
	ctx, cancel := context.WithTimeout(t.Context(), harness.WaitTimeout)
	defer cancel()
	// North's own pass is the only one that it knows.
	pass, err := north.SharedKey().Pass(peerAt(north, east).Peer, east.SharedKey().Public())
	if err != nil {
		t.Fatal(err)
	}
	ctx = rpc.WithPass(ctx, pass)
	status := harness.Query[api.JournalState](east, "journal", "status", harness.ClusterDirectory)
	i := slices.IndexFunc(status.Followers, func(f api.JournalFollower) bool { return strings.HasPrefix(f.ID, west.Name+".") })
	follower, ofWest, ofNorth, ofEast := status.Followers[i].ID, peerAt(east, west).Peer, peerAt(east, north).Peer, peerAt(north, east).Peer

	check := func(site, follower string) error {
		return api.SyncCheck.Do(ctx, host, api.SyncCheckRequest{Site: site, Follower: follower})
	}
	if err := check(ofNorth, "north.n"); err != nil {
		t.Fatalf("north is refused under its own name: %v", err)
	}
	report := func(site string) error {
		position := events.PositionCommitted{Client: follower, Site: site, State: events.ClientConnected}
		return api.PositionReport.Do(ctx, host, api.PositionReportRequest{Position: position})
	}
	register := func(site, follower string) error {
		return source.SyncBegin.Do(ctx, host, api.SyncBeginRequest{Site: site, Follower: follower})
	}
	for what, err := range map[string]error{
		"west's position":               report(ofWest),
		"west's contact":                check(ofWest, follower),
		"west's confirmation":           api.SyncConfirm.Do(ctx, host, api.Confirmation{Site: ofWest, Follower: follower, Unfit: api.UnfitRelaxed}),
		"west's hindrance":              api.SyncExplain.Do(ctx, host, api.Explanation{Site: ofWest}),
		"west's registration":           register(ofWest, follower),
		"west's follower as its own":    register(ofNorth, follower),
		"a new node of west as its own": register(ofNorth, "west.new"),
		"the registration of a standby": register(ofEast, "east.standby"),
		"a standby's name as its own":   register(ofNorth, "east.other"),
	} {
		if text := fmt.Sprint(err); !strings.Contains(text, "nothing proves") && !strings.Contains(text, "is not of the site") {
			t.Errorf("north states %s: %v", what, err)
		}
	}
}

// thirdSite starts a site with keys that follows east. An empty binary is the program under test.
func thirdSite(t *testing.T, east *harness.Site, binary string) *harness.Site {
	t.Helper()
	north := withKeys(harness.NewSite(t, "north"), binary)
	north.Start()
	north.Must("pool", "create", "vms")
	importFrom(north, east, "rx-only")
	north.Must("mirror", "add", harness.ClusterDirectory)
	demandMirrored(east, north, "north follows")
	return north
}

func TestPeerHarmsNeitherItsSourceNorAnotherPeer(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	east, west := keyedPair(t, harness.Program, harness.Program, "rx-tx")
	north := thirdSite(t, east, harness.Program)
	awaitConfined(east, west)
	awaitConfined(east, north)

	demandNoForgery(t, east, west, north)
	directReplies(east, awaitLogin(east, north.KeyAt(east)))
	demandMirrored(east, west, "after the replies")
	demandResync(east, north)

	// A follower at east itself has no pass.
	token, _ := tokenFile(east)
	east.Must("pool", "create", "copy")
	east.Must("mirror", "peer", "import-token", "copy", "--remote-pool", "vms", "--token-file", token)
	copied := strings.Replace(harness.ClusterDirectory, "vms", "copy", 1)
	east.Must("mirror", "add", copied)
	harness.Await(t, harness.WaitTimeout, "the second copy follows", func() error {
		m, err := east.MirrorNow(copied)
		return harness.Unless(err == nil && m.State == "replaying", "%+v, %v", m, err)
	})
}

// Two sites are upgraded one at a time. A third stays at release 0.6.0, and cannot speak for the upgraded peer.
func TestPeersAreConfinedOnceBothAreUpgraded(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	frequentHellos(t)
	old := harness.PreviousProgram(t)
	east, west := keyedPair(t, old, old, "rx-tx")
	north := thirdSite(t, east, old)
	restartAs(east, harness.Program)
	demandResync(east, west)
	handOver(east, west)
	demandResync(west, east)
	handOver(west, east)
	if list := east.Must("mirror", "peer", "list", "vms"); !strings.Contains(list, "site west is not confined") {
		t.Errorf("east lists its peers as:\n%s", list)
	}

	restartAs(west, harness.Program)
	awaitConfined(east, west)
	awaitConfined(west, east)
	demandResync(east, west)
	demandResync(east, north)
	demandNoForgery(t, east, west, north)
}
