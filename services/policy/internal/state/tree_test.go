package state

import (
	"errors"
	"strings"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

// treeScript is a site, west, that shares the pool p with east and north.
func treeScript(t *testing.T) *script {
	s := newScript(t)
	s.fold(&events.SiteNumbered{Site: "w", Name: "west"}, &events.PoolCreated{Pool: "p"}, &events.MirrorEnabled{Pool: "p"})
	for peer, site := range map[string]string{"e": "east", "n": "north"} {
		s.fold(&events.PeerAdded{Pool: "p", Peer: peer, Site: site, URL: "nats://" + site})
	}
	return s
}

func treeAt(path, peer string) events.Fact {
	return &events.TreeTracked{Pool: "p", Path: path, Peer: peer}
}

func dropped(path string) events.Fact { return &events.TreeDropped{Pool: "p", Path: path} }

// has is a directory of a peer.
func has(site string, role events.Role, history string) OfferedCopy {
	return OfferedCopy{api.SharedDirectory{ID: "1", Role: role, History: history}, events.PeerAdded{Peer: site[:1], Site: site}, nil}
}

func (s *script) classifies(path string, have ...OfferedCopy) OfferDecision {
	if have == nil {
		have = []OfferedCopy{has("east", events.Master, "h")}
	}
	return s.state.ClassifyOffer(Offer{events.DirectoryName{Pool: "p", Path: path}, have})
}

// adds asserts which paths are followed by themselves.
func (s *script) adds(when string, want map[string]bool) {
	s.t.Helper()
	for path, add := range want {
		if v := s.classifies(path); v.Add != add {
			s.t.Errorf("%s: %s: %+v", when, path, v)
		}
	}
}

func TestTrees(t *testing.T) {
	s := treeScript(t)
	s.adds("nothing was said", map[string]bool{"/": false, "/a": false})
	s.fold(treeAt("/a", ""))
	s.adds("a tree", map[string]bool{"/": false, "/a": true, "/a/b/c": true, "/ab": false})
	s.fold(treeAt("/", ""), dropped("/a/b"))
	s.adds("a tree without a part of it", map[string]bool{"/": true, "/ab": true, "/a": true, "/a/b": false, "/a/b/c": false, "/a/bc": true})
	s.fold(treeAt("/a/b/c", ""))
	s.adds("a part of that", map[string]bool{"/a/b": false, "/a/b/c": true, "/a/b/c/d": true})
	s.fold(treeAt("/", ""))
	s.adds("the tree is added anew", map[string]bool{"/a/b": true})
	s.fold(dropped("/"))
	s.adds("everything is dropped", map[string]bool{"/": false, "/a": false, "/a/b/c": false})
}

// A directory that was removed here stays out until an operator adds it.
func TestRemovedDirectoryStaysOutOfItsTree(t *testing.T) {
	remove := []events.Fact{
		&events.DirectoryTracked{Directory: "d", Pool: "p", Path: "/a/d"},
		&events.DirectoryRemoved{Directory: "d", Pool: "p"}, &events.DirectoryForgotten{Directory: "d", Pool: "p"},
	}
	s := treeScript(t)
	s.fold(remove...)
	s.fold(treeAt("/a", ""))
	s.adds("it was removed before", map[string]bool{"/a/d": true})
	s.fold(remove...)
	s.adds("it was removed", map[string]bool{"/a/d": false, "/a/d/e": true})
	s.fold(&events.DirectoryTracked{Directory: "d", Pool: "p", Path: "/a/d"}, &events.DirectoryForgotten{Directory: "d", Pool: "p"})
	s.adds("it was added by name", map[string]bool{"/a/d": true})
	s.fold(remove...)
	s.fold(treeAt("/a", ""))
	s.adds("the tree was added anew", map[string]bool{"/a/d": true})
	s.fold(remove[:2]...)
	s.fold(&events.RemovalRefused{Directory: "d", Pool: "p"}, &events.DirectoryForgotten{Directory: "d", Pool: "p"})
	s.adds("the removal was refused", map[string]bool{"/a/d": true})
}

// A pool that is created again has nothing of the one before, in whichever order the streams are read.
func TestTreesEndWithTheirPool(t *testing.T) {
	for _, order := range [][]events.Fact{
		{&events.TreeTracked{Pool: "p", Path: "/", At: 5}, &events.PoolRemoved{Pool: "p", At: 6}},
		{&events.PoolRemoved{Pool: "p", At: 6}, &events.TreeTracked{Pool: "p", Path: "/", At: 5}},
	} {
		s := newScript(t)
		s.fold(order...)
		if all := s.state.Trees.FollowedRoots("p"); len(all) != 0 {
			t.Errorf("followed: %v", all)
		}
		s.fold(&events.TreeTracked{Pool: "p", Path: "/a", At: 7})
		if all := s.state.Trees.FollowedRoots("p"); len(all) != 1 || all[0].Path != "/a" {
			t.Errorf("followed: %v", all)
		}
	}
}

// A clock that was ahead when a tree was followed does not carry it into the next pool of the name.
func TestTreesEndThoughTheClockWasSetBack(t *testing.T) {
	w := newScript(t)
	w.fold(&events.TreeTracked{Pool: "p", Path: "/", At: events.InstantOf(time.Now()) + events.Instant(time.Hour)})
	for range 2 {
		w.fold(&events.PoolRemoved{Pool: "p", At: w.state.Trees.RemovalStamp("p", events.InstantOf(time.Now()))})
		if all := w.state.Trees.FollowedRoots("p"); len(all) != 0 {
			t.Errorf("followed: %v", all)
		}
		w.fold(&events.TreeTracked{Pool: "p", Path: "/", At: w.state.Trees.Stamp("p", events.InstantOf(time.Now()))})
		if all := w.state.Trees.FollowedRoots("p"); len(all) != 1 {
			t.Errorf("followed: %v", all)
		}
	}
}

// Which of several directories of a name is followed, as far as it is told.
func TestWhichDirectoryOfATree(t *testing.T) {
	failed := func(o OfferedCopy) OfferedCopy { o.Err = errors.New("nobody answers"); return o }
	east, north := has("east", events.Master, "e"), has("north", events.Master, "n")
	for what, c := range map[string]struct {
		peer string
		have []OfferedCopy
		want OfferDecision // why is a part of the reason
	}{
		"one":                            {"", []OfferedCopy{has("east", events.Master, "")}, OfferDecision{Add: true}},
		"one, and its replica":           {"", []OfferedCopy{east, has("north", events.Slave, "e")}, OfferDecision{Add: true, History: "e"}},
		"two":                            {"", []OfferedCopy{east, north}, OfferDecision{NeedsAction: true, Reason: "different directories p/d"}},
		"two, one is asked for":          {"n", []OfferedCopy{east, north}, OfferDecision{Add: true, History: "n"}},
		"another site's is asked for":    {"n", []OfferedCopy{east}, OfferDecision{Reason: "site north has none"}},
		"not told yet":                   {"", []OfferedCopy{east, has("north", events.Master, "")}, OfferDecision{NeedsHistory: true, Reason: "next"}},
		"not told yet, and asked for":    {"n", []OfferedCopy{has("north", events.Master, "")}, OfferDecision{NeedsHistory: true, Reason: "next"}},
		"a primary does not say":         {"", []OfferedCopy{east, failed(has("north", events.Master, ""))}, OfferDecision{NeedsAction: true, Reason: "site north"}},
		"a replica does not say":         {"", []OfferedCopy{east, failed(has("north", events.Slave, ""))}, OfferDecision{Add: true, History: "e"}},
		"replicas that do not say":       {"", []OfferedCopy{failed(has("east", events.Slave, "")), failed(has("north", events.Slave, ""))}, OfferDecision{Add: true}},
		"a replica of what is gone here": {"", []OfferedCopy{has("north", events.Slave, "gone")}, OfferDecision{Reason: "removed here", RemovedHere: true}},
		"the same, and it is primary":    {"", []OfferedCopy{has("north", events.Master, "gone")}, OfferDecision{Add: true, History: "gone"}},
	} {
		s := treeScript(t)
		s.fold(&events.DirectoryCreated{Directory: "gone", Pool: "p", Path: "/gone"}, &events.DirectoryForgotten{Directory: "gone", Pool: "p"})
		s.fold(treeAt("/", c.peer))
		got := s.classifies("/d", c.have...)
		if !strings.Contains(got.Reason.String(), c.want.Reason.String()) || c.want.Reason == "" && got.Reason != "" {
			t.Errorf("%s: it says %q, want %q", what, got.Reason, c.want.Reason)
		}
		got.Reason = c.want.Reason
		if got != c.want {
			t.Errorf("%s: %+v, want %+v", what, got, c.want)
		}
	}
}

// A name that is taken here is never followed, and only another directory of it is worth a word.
func TestTakenNamesOfATree(t *testing.T) {
	s := treeScript(t)
	s.fold(treeAt("/", ""), &events.DirectoryCreated{Directory: "own", Pool: "p", Path: "/own"}, &events.DirectoryTracked{Directory: "copy", Pool: "p", Path: "/copy"})
	if v := s.classifies("/own", has("east", events.Slave, "own")); v != (OfferDecision{Own: true}) {
		t.Errorf("their replica of ours: %+v", v)
	}
	if v := s.classifies("/own", has("east", events.Master, "other")); v.Add || !v.NeedsAction {
		t.Errorf("theirs beside ours: %+v", v)
	}
	if v := s.classifies("/copy"); v != (OfferDecision{Followed: true}) {
		t.Errorf("what is followed: %+v", v)
	}
	s.fold(&events.MirrorDisabled{Pool: "p"})
	if v := s.classifies("/new"); v.Add || !strings.Contains(v.Reason.String(), "mirroring") {
		t.Errorf("while mirroring is off: %+v", v)
	}
}

// The list has one row for each of several unrelated directories, with only that directory's followers.
func TestAvailableDirectories(t *testing.T) {
	s := treeScript(t)
	s.fold(&events.DirectoryTracked{Directory: "x", Pool: "p", Path: "/x", History: "n"}, &events.DirectoryCreated{Directory: "own", Pool: "p", Path: "/own"})
	line := func(path string, have ...OfferedCopy) string {
		var lines []string
		for _, d := range s.state.describeOffer(Offer{events.DirectoryName{Pool: "p", Path: path}, have}) {
			followed := "-"
			if d.Followed {
				followed = "here"
			}
			lines = append(lines, strings.Join(append([]string{d.Directory, d.Site, followed}, d.Followers...), " "))
		}
		return strings.Join(lines, "\n")
	}
	told := has("north", events.Master, "n")
	told.Followers = []string{"south"}
	for want, got := range map[string]string{
		"p/x east -\np/x north here south west": line("/x", has("east", events.Master, "e"), told),
		"p/y east - north":                      line("/y", has("east", events.Master, "e"), has("north", events.Slave, "e")),
		"p/z  - north":                          line("/z", has("north", events.Slave, "e")),
		"":                                      line("/own", has("east", events.Slave, "own")),
	} {
		if got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

// A peer can say anything. What cannot be a directory of the pool is left out.
func TestOffersAreChecked(t *testing.T) {
	a := &Listing{Peer: events.PeerAdded{Peer: "e", Site: "east"}}
	for _, d := range []api.Directory{
		{ID: "1", Pool: "p", Path: "/b"},
		{ID: "2", Pool: "p", Path: "/a"},
		{ID: "3", Pool: "q", Path: "/a"},
		{ID: "4", Pool: "p", Path: "/../a"},
		{ID: "5", Pool: "p", Path: "a"},
		{ID: "6", Pool: "p", Path: "/a/"},
		{ID: "7", Pool: "p", Path: "/a\x1b[2J"},
		{ID: "a.>", Pool: "p", Path: "/c"},
		{Pool: "p", Path: "/d"},
	} {
		a.Directories = append(a.Directories, api.SharedDirectory{Directory: d, History: "not an id", Followers: []string{"north", "a\nb"}})
	}
	offers := OffersOf("p", []*Listing{a})
	if len(offers) != 2 || offers[0].Name.Path != "/a" || offers[1].Name.Path != "/b" {
		t.Fatalf("offers: %+v", offers)
	}
	if d := offers[0].Copies[0]; d.History != "" || len(d.Followers) != 1 {
		t.Errorf("offered: %+v", d)
	}
}
