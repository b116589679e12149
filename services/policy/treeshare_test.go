package policy_test

import (
	"fmt"
	"testing"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

// A peer is told which directory each one is, and who follows it, without asking for each.
func TestSharedListSaysWhichAndWhoFollows(t *testing.T) {
	t.Parallel()
	w := newWorld(t, "east")
	p, _ := w.startPolicy()
	call[api.Pool](w, api.PoolCreate, api.Pool{Pool: "vms"})
	w.publish(events.StreamPools, &events.PeerAdded{Pool: "vms", Peer: "00ff", Site: "west", Direction: events.SendOnly})
	for id, path := range map[events.DirectoryID]string{"1": "/a", "2": "/b"} {
		w.publish(events.StreamDirectories, &events.DirectoryCreated{Directory: id, Pool: "vms", Path: path})
	}
	w.publish(events.StreamDirectories, &events.DirectoryTracked{Directory: "3", Pool: "vms", Path: "/c", History: "theirs"})
	for client, f := range map[string]events.PositionCommitted{
		"west.w1": {Directory: "1", Site: "00ff", State: events.ClientConnected}, "west.w2": {Directory: "1", Site: "00ff", State: events.ClientSyncing},
		"west.w3": {Directory: "2", Site: "00ff", State: events.ClientRemoved}, "east.e1": {Directory: "2", Site: w.node.Site.UUID, State: events.ClientConnected},
	} {
		f.Client = client
		w.publish(events.StreamPositions, &f)
	}
	for followers, want := range map[bool]string{true: "/a 1 [west], /b 2 [], /c theirs [], ", false: "/a 1 [], /b 2 [], /c theirs [], "} {
		all, err := p.SharedList(t.Context(), api.SharedFilter{Pool: "vms", Followers: followers})
		if err != nil {
			t.Fatal(err)
		}
		var got string
		for _, d := range all {
			got += fmt.Sprintf("%s %s %v, ", d.Path, d.History, d.Followers)
		}
		if got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
