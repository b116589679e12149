package overview

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/lists"
	"tidemark/internal/proto/api"
)

func TestEndedReplicaDoesNotSplitAFailover(t *testing.T) {
	s := twenty(func(_ int, s *api.Status) {
		s.Role, s.State, s.Primary, s.Outage = events.Slave, Stalled, "west", &api.Outage{Site: "west"}
	})
	d := &s.Map.Directories[0]
	d.Ended = &events.DirectoryEnd{Site: "west", Kept: true}
	s.Rows[0] = RowOf(*d, &api.Status{Role: events.Slave, State: Stopped})
	if got := s.Rows[0].ShownState(); got != "ended" {
		t.Errorf("it is %s while only the map has its end", got)
	}
	wantCommands(t, s, "failover vms --force --dry-run")
}

// halfMirrored is [twenty] with a replica at west of every second directory, after a change to each of the others.
func halfMirrored(change func(i int, s *api.Status)) Survey {
	return twenty(func(i int, s *api.Status) {
		if s.Mirrored = true; i%2 == 0 {
			s.Replicas = []api.Replica{{Site: "west", State: api.ReplicaFollowing}}
		} else {
			change(i, s)
		}
	})
}

func TestOneCommandAddsScatteredReplicas(t *testing.T) {
	wantCommands(t, halfMirrored(func(int, *api.Status) {}), "--only-at west mirror add vms/...")
}

func TestNamesakeAdviceKeepsTheNewerOfEach(t *testing.T) {
	s := halfMirrored(func(i int, s *api.Status) {
		s.Namesakes, s.NamesakeOrder = []string{"west"}, map[string]api.Order{"west": []api.Order{api.Older, api.Newer}[i/10]}
	})
	s.Map.Site.Name = "east"
	all := fmt.Sprint(s.Warnings())
	if !strings.Contains(all, "--keep east vms/prod/...") || !strings.Contains(all, "--keep west vms/test/...") {
		t.Error(all)
	}
}

// If each of two primaries advised to resync a third site's replica from itself, the advice would never end.
func TestNamesakeAdviceNamesThePrimaryBeforeItsReplica(t *testing.T) {
	for _, sites := range [][]string{{"north", "west"}, {"west", "north"}} {
		s := halfMirrored(func(_ int, s *api.Status) {
			s.Namesakes = sites
			for _, site := range sites {
				n := api.Namesake{Ours: api.UnmeasuredSide("east", true, false), Theirs: api.UnmeasuredSide(site, site == "north", false)}
				n.Site = site
				s.NamesakeSides = append(s.NamesakeSides, n)
			}
		})
		s.Map.Site.Name = "east"
		s.Map.Peers = lists.Map(sites, func(site string) PoolPeer { return PoolPeer{Pool: "vms", Peer: api.Peer{Site: site}} })
		all := fmt.Sprint(s.Warnings())
		if !strings.Contains(all, "site north has an unrelated directory of that name") || strings.Contains(all, "--only-at west") {
			t.Errorf("with the peers %v: %s", sites, all)
		}
		if shown := NamesakesOf([]Mirror{s.Rows[1].Mirror}); len(shown) != 1 || shown[0][0].Split.Peer != "north" {
			t.Errorf("with the peers %v, mirror status compares %d sites", sites, len(shown))
		}
	}
}

func TestNamesakeAdviceTakesNoReplicaOfScatteredPrimaries(t *testing.T) {
	sites := []string{"north", "west"}
	s := halfMirrored(func(i int, s *api.Status) {
		s.Namesakes = sites
		for _, site := range sites { // north is the primary of vms/prod, and west of vms/test
			n := api.Namesake{Ours: api.UnmeasuredSide("east", true, false), Theirs: api.UnmeasuredSide(site, site == sites[i/10], false)}
			n.Site = site
			s.NamesakeSides = append(s.NamesakeSides, n)
		}
	})
	s.Map.Site.Name = "east"
	s.Map.Peers = lists.Map(sites, func(site string) PoolPeer { return PoolPeer{Pool: "vms", Peer: api.Peer{Site: site}} })
	all := fmt.Sprint(s.Warnings())
	takesReplicas := strings.Contains(all, "--keep east vms/prod") || strings.Contains(all, "--keep east vms/...")
	if takesReplicas || !strings.Contains(all, "--keep east vms/test/...") {
		t.Error(all)
	}
}

func TestFailbackAdviceWaitsForASiteThatIsAway(t *testing.T) {
	scattered := halfMirrored(func(_ int, s *api.Status) { s.Replaces = &api.Replacement{Site: "west", By: "east"} })
	goneAgain := twenty(func(_ int, s *api.Status) {
		s.Replaces = &api.Replacement{Site: "west", By: "east", Sides: &api.Split{}}
	})
	goneAgain.Details.Contacts.Peers = []api.Contact{{Site: "west"}}
	goneAgain.Details.Contacts.Peers[0].State = api.Unreachable
	for _, s := range []Survey{scattered, goneAgain} {
		c, _ := lists.Find(s.Causes(s.Warnings()), func(c Cause) bool { return strings.Contains(c.Command.String(), "failback") })
		if !strings.Contains(c.Advice.String(), "when it is back") {
			t.Error(c.Advice, c.Command)
		}
	}
}

func TestEndedReplicaAgesNoSnapshotOrBackup(t *testing.T) {
	now := time.Now()
	s := twenty(func(i int, s *api.Status) {
		age := time.Minute
		if i == 0 {
			s.Role, s.State, s.Ended = events.Slave, Stopped, &events.DirectoryEnd{Site: "west", Kept: true}
			age = 90 * 24 * time.Hour
		}
		s.Contents = &api.Contents{Images: 1, Snapshots: 1, LastSnapshot: events.InstantOf(now.Add(-age))}
		s.Backups = []api.LastBackup{{ID: "b", AgeSeconds: age.Seconds()}}
	})
	s.At = now
	if p := s.Protection()[0]; CoverageText(p.Snapshot) != "60s" || CoverageText(p.Backup) != "60s" {
		t.Errorf("%+v", p)
	}
}
