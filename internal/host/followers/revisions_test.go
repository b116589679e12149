package followers_test

import (
	"regexp"
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/host"
)

func TestOldestCountsTheLatestFollowerOfAnotherSite(t *testing.T) {
	t.Parallel()
	at, tracker, f, _ := foldFollowers(t)
	register := func(follower, site string, reads events.Revision, copying bool) {
		t.Helper()
		f.Client, f.Site, f.Reads, f.Copying = follower, site, reads, copying
		if err := tracker.Register(t.Context(), at.Bus, f); err != nil {
			t.Fatal(err)
		}
	}
	expect := func(when, follower string) {
		t.Helper()
		if got := tracker.Oldest(f.Directory, "").Client; got != follower {
			t.Errorf("%s: the oldest is %q, want %q", when, got, follower)
		}
	}
	register("west.w1", "west", events.RevisionShared, false)
	register("west.w1", "west", events.RevisionNewest, false)
	expect("after a registration, which says nothing of the client's followers", "west.w1")
	register("west.w2", "west", events.RevisionNewest, false)
	expect("after a registration from another node", "west.w2")
	if _, err := tracker.Disconnect(t.Context(), at.Bus, f.Directory, "west.w1"); err != nil {
		t.Fatal(err)
	}
	expect("without the silent client", "west.w2")
	register("west.w3", "west", events.RevisionNewest, true)
	expect("after a new copy at a third node", "")

	register("east.n2", at.Node.Site.UUID, events.RevisionShared, false)
	register("east.n3", at.Node.Site.UUID, events.RevisionNewest, false)
	expect("at this site, where each node has a copy", "east.n2")
}

func TestRefusalOfARevisionFirstOffersToLook(t *testing.T) {
	t.Parallel()
	for _, standby := range []bool{true, false} {
		at, tracker, f, _ := foldFollowers(t)
		if !standby {
			f.Site = "west"
		}
		if err := tracker.Register(t.Context(), at.Bus, f); err != nil {
			t.Fatal(err)
		}
		d := host.NewDirectory(&host.Service{Bus: at.Bus, Node: at.Node, Log: at.Log, Followers: tracker},
			&events.AcquireRequested{Directory: f.Directory, Pool: "vms", Path: "/db"})
		err := d.RequireRevision(events.RevisionSchedules, "schedules")
		if err == nil {
			t.Fatal("a copy that has said nothing is presumed to read schedules")
		}
		first := regexp.MustCompile("`tidemark [^`]*`").FindString(err.Error())
		if !strings.Contains(first, " status vms/db") || standby && strings.Contains(err.Error(), "disconnect") {
			t.Errorf("standby %v: %v", standby, err)
		}
	}
}
