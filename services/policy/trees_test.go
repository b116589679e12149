package policy_test

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// shelf is what a peer has of the pool vms: it lists it, and refuses to say more.
type shelf struct {
	mu   sync.Mutex
	all  []api.Directory
	lost error // what it answers instead
	seen int   // how often it was listed
}

func (s *shelf) looks() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.seen
}

func (s *shelf) put(role events.Role, paths ...string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, path := range paths {
		s.all = append(s.all, api.Directory{ID: events.DirectoryID(fmt.Sprintf("%016x", len(s.all))), Pool: "vms", Path: path, Role: role})
	}
}

func (s *shelf) fail(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lost = err
}

func (s *shelf) list(context.Context, api.SharedFilter) ([]api.Directory, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.seen++
	return s.all, s.lost
}

// shelved is a site with a peer that has a shelf.
func shelved(t *testing.T) (*world, *shelf, *lockedBuffer) {
	t.Helper()
	logs := &lockedBuffer{}
	w := newLoggedWorld(t, "west", slog.New(slog.NewTextHandler(logs, nil)))
	w.startPolicy()
	elsewhere, s := newWorld(t, "elsewhere"), &shelf{}
	stop, err := rpc.Serve(context.Background(), elsewhere.bus.Conn(), elsewhere.log, rpc.On(api.SharedList.At("vms").Subject(), s.list))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(stop)
	w.peer("vms", elsewhere)
	return w, s, logs
}

// awaitReplica waits until a directory is a replica here.
func (w *world) awaitReplica(path string) {
	w.t.Helper()
	w.eventually(path+" is followed", func() bool {
		d, err := try(w, api.DirectoryResolve, dir("vms", path))
		return err == nil && d.Role == events.Slave
	})
}

// Many directories are followed at once, each by one fact, though two services look; what is created later, too,
// and nothing that was removed.
func TestTreeIsFollowed(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	const directories = 500
	w, peer, _ := shelved(t)
	w.startPolicy()
	for i := range directories {
		peer.put(events.Master, fmt.Sprintf("/prod/d%d", i))
	}
	peer.put(events.Master, "/other")
	tree := call(w, api.MirrorFollow, api.Track{DirectoryName: dir("vms", "/prod"), From: "elsewhere"})
	if want := (api.Tree{Tree: "vms/prod/...", Followed: true, From: "elsewhere", Copies: directories}); fmt.Sprint(tree) != fmt.Sprint(want) {
		t.Errorf("followed: %+v", tree)
	}
	peer.put(events.Master, "/prod/later")
	w.awaitReplica("/prod/later")

	call(w, api.MirrorRemove, dir("vms", "/prod/later"))
	peer.put(events.Master, "/prod/last")
	w.awaitReplica("/prod/last")
	w.refused(fault.NotFound, api.DirectoryResolve, dir("vms", "/prod/later"))
	w.refused(fault.NotFound, api.DirectoryResolve, dir("vms", "/other"))

	if tree := call(w, api.MirrorUnfollow, dir("vms", "/")); tree.Followed || tree.Copies != directories+1 {
		t.Errorf("no longer followed: %+v", tree)
	}
	peer.put(events.Master, "/prod/never", "/once")
	call(w, api.MirrorFollow, api.Track{DirectoryName: dir("vms", "/once")})
	w.awaitReplica("/once")
	w.refused(fault.NotFound, api.DirectoryResolve, dir("vms", "/prod/never"))
	if n := w.count(events.StreamDirectories, "directory_tracked"); n != directories+3 {
		t.Errorf("%d directories were added", n)
	}
}

// A directory that cannot be followed, or a peer that does not reply, is logged once and reported on every request.
func TestWhatATreeCannotFollowIsSaid(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w, peer, logs := shelved(t)
	call(w, api.DirectoryCreate, dir("vms", "/ours"))
	peer.put(events.Master, "/ours")
	tree := call(w, api.MirrorFollow, api.Track{DirectoryName: dir("vms", "/")})
	if tree.Troubled != 1 || tree.Copies != 0 {
		t.Errorf("followed: %+v", tree)
	}
	for i := range 3 { // as many looks, at least
		peer.put(events.Master, fmt.Sprintf("/d%d", i))
		w.awaitReplica(fmt.Sprintf("/d%d", i))
	}
	const why = "a directory of this name is primary here"
	w.eventually("it is logged", func() bool { return strings.Contains(logs.String(), why) })
	if n := strings.Count(logs.String(), why); n != 1 {
		t.Errorf("it was logged %d times", n)
	}
	found := call(w, api.MirrorAvailable, api.PoolFilter{Pool: "vms"})
	if last := found.Directories[len(found.Directories)-1]; len(found.Directories) != 4 || last.Directory != "vms/ours" || last.Reason.String() != why || last.Site != "elsewhere" {
		t.Errorf("available: %+v", found)
	}
	peer.fail(fault.New(fault.NotFound, "there is no pool %q", "vms"))
	found = call(w, api.MirrorAvailable, api.PoolFilter{Pool: "vms"})
	if len(found.Directories) != 1 || found.Directories[0].Site != "elsewhere" || !strings.Contains(found.Directories[0].Error.String(), "no pool") {
		t.Errorf("available of a peer that does not say: %+v", found)
	}
	if tree := call(w, api.MirrorFollow, api.Track{DirectoryName: dir("vms", "/")}); len(tree.Silent) != 1 || tree.Copies != 3 {
		t.Errorf("followed while the peer does not say what it has: %+v", tree)
	}
}

// While the log is full nothing new is followed, which is said once, and goes on when there is room.
func TestTreeWaitsForRoom(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w, peer, logs := shelved(t)
	call(w, api.MirrorFollow, api.Track{DirectoryName: dir("vms", "/")})
	w.bound(events.StreamDirectories, 1)
	peer.put(events.Master, "/a")
	const said = "not followed yet"
	w.eventually("it is said", func() bool { return strings.Contains(logs.String(), said) })
	looked := peer.looks()
	w.eventually("it is tried again", func() bool { return peer.looks() > looked+1 })
	if n := strings.Count(logs.String(), said); n != 1 {
		t.Errorf("it was said %d times", n)
	}
	w.bound(events.StreamDirectories, 1<<20)
	w.awaitReplica("/a")
}

// A peer's list may be larger than a message.
func TestLongListOfAPeer(t *testing.T) {
	t.Parallel()
	const directories = 2000
	w, peer, _ := shelved(t)
	deep := strings.Repeat("/"+strings.Repeat("x", 250), 4)
	for i := range directories {
		peer.put(events.Master, fmt.Sprintf("%s/%d", deep, i))
	}
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	found, err := api.MirrorAvailable.Call(ctx, api.ToSite(w.bus.Conn()), api.PoolFilter{Pool: "vms"})
	if err != nil || len(found.Directories) != directories {
		t.Errorf("%d directories, %v", len(found.Directories), err)
	}
}

func TestTreeCommandsAreChecked(t *testing.T) {
	t.Parallel()
	w := newWorld(t, "west")
	w.startPolicy()
	for _, subject := range []api.Declaration{api.MirrorFollow, api.MirrorUnfollow} {
		w.refused(fault.NotFound, subject, dir("vms", "/a"), "vms")
		w.refused(fault.Usage, subject, dir("vms", "/../a"))
	}
	w.refused(fault.NotFound, api.MirrorAvailable, api.PoolFilter{Pool: "vms"}, "vms")
	w.refused(fault.Usage, api.MirrorAvailable, api.PoolFilter{})
	call(w, api.PoolCreate, api.Pool{Pool: "vms"})
	w.refused(fault.NotReady, api.MirrorFollow, dir("vms", "/"), "mirror enable")
	call(w, api.MirrorEnable, api.Pool{Pool: "vms"})
	w.refused(fault.NotReady, api.MirrorFollow, dir("vms", "/"), "import-token")
	w.publish(events.StreamPools, &events.PeerAdded{Pool: "vms", Peer: "beef", Site: "elsewhere", URL: newWorld(t, "elsewhere").server.URL()})
	w.refused(fault.NotFound, api.MirrorFollow, api.Track{DirectoryName: dir("vms", "/"), From: "nowhere"}, "nowhere")
	w.refused(fault.NotFound, api.MirrorUnfollow, dir("vms", "/a"), "vms/a/...")
}

// The list for a peer includes each directory's history and followers.
func TestSharedListHasHistoriesAndFollowers(t *testing.T) {
	t.Parallel()
	w := newWorld(t, "east")
	p, _ := w.startPolicy()
	call(w, api.PoolCreate, api.Pool{Pool: "vms"})
	w.publish(events.StreamPools, &events.PeerAdded{Pool: "vms", Peer: "00ff", Site: "west", Direction: events.SendOnly})
	for id, path := range map[events.DirectoryID]string{"1": "/a", "2": "/b"} {
		w.publish(events.StreamDirectories, &events.DirectoryCreated{Directory: id, Pool: "vms", Path: path})
	}
	w.publish(events.StreamDirectories, &events.DirectoryTracked{Directory: "3", Pool: "vms", Path: "/c", History: "theirs"})
	for follower, f := range map[string]events.PositionCommitted{
		"west.w1": {Directory: "1", Site: "00ff", State: events.ClientConnected}, "west.w2": {Directory: "1", Site: "00ff", State: events.ClientSyncing},
		"west.w3": {Directory: "2", Site: "00ff", State: events.ClientRemoved}, "east.e1": {Directory: "2", Site: w.node.Site.UUID, State: events.ClientConnected},
	} {
		f.Client = follower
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
