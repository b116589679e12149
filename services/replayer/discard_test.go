package replayer

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/vfs/vfstest"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/services/replayer/internal/follow"
)

// moved is a site whose replica went from one node to another, which keeps its old copy.
type moved struct {
	t       *testing.T
	origin  *origin
	at      *sitetest.Site
	link    *sitetest.Link
	dir     string // of the old copy
	backup  string
	holder  *Service
	release func()
}

func newMoved(t *testing.T) *moved {
	m := &moved{t: t, origin: newOrigin(t), at: sitetest.Start(t, "west"), backup: filepath.Join(sitetest.Folder(t), "backup")}
	m.origin.create("disk0", 8<<20)
	m.origin.random(50)
	m.origin.settle()
	m.link = sitetest.NewLink(t, m.origin.site.Server.URL())
	addPeer(t, m.at, m.origin.site.Node.Site, m.link.URL)
	first, stop := startFollower(t, m.at)
	sitetest.Eventually(t, "the first node is level", first.level(m.origin.mark()))
	stop()
	m.dir = m.at.Node.ReplicaDir(westID)
	if err := os.CopyFS(m.backup, os.DirFS(m.dir)); err != nil {
		t.Fatal(err)
	}
	return m
}

// goOn has the other node follow.
func (m *moved) goOn() {
	other := *m.at
	other.Node.Name, other.Node.Data, other.Node.Incarnation = "n2", sitetest.Folder(m.t), "inc-2"
	m.origin.random(50)
	m.origin.settle()
	m.holder, m.release = startFollower(m.t, &other)
	sitetest.Eventually(m.t, "the second node is level", m.holder.level(m.origin.mark()))
	m.heard()
}

// heard waits until the second node follows and hears of its primary.
func (m *moved) heard() {
	m.t.Helper()
	head := events.HeadAdvanced{Directory: eastID, Logged: m.origin.mark(), Safe: m.origin.mark(), At: events.InstantOf(time.Now())}
	m.origin.feed.Head(&head, m.origin.seq)
	sitetest.Eventually(m.t, "the second node follows", func() bool {
		return m.holder.followers.Get(westID).Status.Describe().State == string(follow.Replaying)
	})
}

// discard asks the first node to delete its copy.
func (m *moved) discard(fsys vfs.FS) error {
	old := New(Deps{Bus: m.at.Bus, Node: m.at.Node, Log: m.at.Log, Timeouts: sitetest.Timeouts(m.t, DefaultTimeouts()), FS: fsys})
	_, _, err := old.Release(m.t.Context(), &events.ReleaseRequested{
		Operation: "9", Directory: westID, Node: m.at.Node.Name, Role: events.Slave, Epoch: 2,
		Pool: "vms", Path: "/prod", Discard: true,
	})
	return err
}

// needed asks the first node why its copy stays.
func (m *moved) needed() error {
	old := New(Deps{Bus: m.at.Bus, Node: m.at.Node, Log: m.at.Log, Timeouts: sitetest.Timeouts(m.t, DefaultTimeouts())})
	return old.checkDiscard(m.t.Context(), api.OldCopyRequest{ID: westID})
}

// discardHeard is discard while the primary is heard: between two heads of the script it may
// not be.
func (m *moved) discardHeard(fsys func() vfs.FS) (err error) {
	m.t.Helper()
	sitetest.Eventually(m.t, "the primary is heard", func() bool {
		m.heard()
		err = m.discard(fsys())
		return err == nil || !strings.Contains(err.Error(), "does not follow its primary now")
	})
	return err
}

func osFS() vfs.FS { return vfs.OS() }

// there reports whether the first node's copy is one, whole.
func (m *moved) there() bool {
	m.t.Helper()
	r, err := store.Open(vfs.OS(), m.dir)
	if errors.Is(err, store.ErrNotFound) {
		return false
	}
	if err != nil {
		m.t.Fatalf("the old copy: %v", err)
	}
	if r.Applied() == (events.Mark{}) {
		m.t.Error("the old copy is empty")
	}
	if err := r.Close(); err != nil {
		m.t.Fatal(err)
	}
	return true
}

func (m *moved) refused(why string, want fault.Code) {
	m.t.Helper()
	if err := m.needed(); fault.CodeOf(err) != want {
		m.t.Errorf("%s, asked: %v", why, err)
	}
	if err := m.discard(vfs.OS()); fault.CodeOf(err) != want {
		m.t.Errorf("%s: %v", why, err)
	}
	if !m.there() {
		m.t.Errorf("%s: the copy is gone", why)
	}
}

// An old copy is deleted only while another node of the site has all that is in it and follows
// the primary, and nothing is kept beside it.
func TestOldCopyStaysWhileItMayBeNeeded(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	m := newMoved(t)
	m.refused("nobody holds the directory", fault.NotReady)
	m.link.Cut()
	other := *m.at
	other.Node.Name, other.Node.Data, other.Node.Incarnation = "n2", sitetest.Folder(t), "inc-2"
	_, stop := startFollower(t, &other)
	m.refused("the other node has no copy yet", fault.NotReady)
	stop()
	m.link.Heal()
	m.goOn()
	m.link.Cut()
	sitetest.Eventually(t, "the primary is not heard", func() bool { return m.holder.followers.Get(westID).Status.Describe().State != string(follow.Replaying) })
	m.refused("the other node does not hear the primary", fault.NotReady)
	m.link.Heal()
	m.heard()

	kept := store.RefusedDir(m.dir, "x")
	if err := os.CopyFS(kept, os.DirFS(m.backup)); err != nil {
		t.Fatal(err)
	}
	m.refused("a side that was given up is kept beside it", fault.Busy)
	if err := os.RemoveAll(kept); err != nil {
		t.Fatal(err)
	}

	r, err := store.Open(vfs.OS(), m.dir)
	if err != nil {
		t.Fatal(err)
	}
	m.refusedOpen()
	ours := host.HistoryOf(r)
	if err := r.Close(); err != nil {
		t.Fatal(err)
	}
	ours.End = events.Mark{Position: m.origin.mark().Position + 1, Chain: 1}
	old := New(Deps{Bus: m.at.Bus, Node: m.at.Node, Log: m.at.Log, Timeouts: sitetest.Timeouts(t, DefaultTimeouts())})
	sitetest.Eventually(t, "it has an entry that the holder lacks", func() bool {
		m.heard()
		return fault.CodeOf(old.checkHostCovers(t.Context(), westID, ours)) == fault.Busy
	})
	if err := m.holder.discard(t.Context(), westID, events.DirectoryName{Pool: "vms", Path: "/prod"}); fault.CodeOf(err) != fault.Busy {
		t.Errorf("the copy in use: %v", err)
	}
	if err := m.discardHeard(osFS); err != nil || m.there() {
		t.Errorf("nobody needs it: %v", err)
	}
}

// An old copy stays for the images that were removed and are kept in it, or beside it, until their time is over.
func TestOldCopyStaysForItsTrash(t *testing.T) {
	t.Parallel()
	m := newMoved(t)
	m.origin.create("disk1", 1<<20)
	configured := &events.DirectoryConfigured{Directory: westID, Pool: "vms", KeepRemoved: time.Hour}
	if _, err := m.at.Bus.Publish(t.Context(), events.StreamDirectories, configured); err != nil {
		t.Fatal(err)
	}
	first, stop := startFollower(t, m.at)
	sitetest.Eventually(t, "removed images are kept", func() bool {
		own := first.followers.Get(westID).Status.Copy()
		return own != nil && own.Store.Trash().Retention() > 0
	})
	m.origin.settle()
	sitetest.Eventually(t, "the first node has the image", first.level(m.origin.mark()))
	if !m.origin.fact(events.ImageRemoved{Image: 2}) {
		t.Fatal("the image cannot be removed")
	}
	m.origin.images = m.origin.images[:1]
	m.origin.settle()
	sitetest.Eventually(t, "the first node has removed it", first.level(m.origin.mark()))
	stop()
	m.goOn()
	m.refused("a removed image is kept in it", fault.Busy)

	beside := store.RefusedDir(m.dir, "removed-x")
	if err := os.CopyFS(beside, os.DirFS(m.dir)); err != nil {
		t.Fatal(err)
	}
	change := func(dir string, do func(*store.Store) error) {
		t.Helper()
		r, err := store.Open(vfs.OS(), dir)
		if err == nil {
			err = errors.Join(do(r), r.Close())
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	over := func(r *store.Store) error { return r.Trash().SetRetention(1) }
	change(beside, func(r *store.Store) error { _, err := r.KeepOnlyTrash(); return err })
	change(m.dir, over)
	m.refused("a removed image is kept beside it", fault.Busy)
	change(beside, over)
	if err := m.discardHeard(osFS); err != nil || m.there() {
		t.Errorf("their time is over: %v", err)
	}
	if _, err := os.Stat(beside); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("what is beside it stays: %v", err)
	}
}

// refusedOpen requests a discard while the copy is open.
func (m *moved) refusedOpen() {
	m.t.Helper()
	if err := m.discard(vfs.OS()); fault.CodeOf(err) != fault.Busy {
		m.t.Errorf("the copy is open: %v", err)
	}
}

// Killed at any step, the old copy is whole or is none; asked again it is gone, with all that was
// left of it. The copy in use and the site's journal are untouched.
func TestOldCopyIsDiscardedAcrossKills(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	m := newMoved(t)
	m.goOn()
	m.origin.random(20) // in the site's journal
	m.origin.settle()
	sitetest.Eventually(t, "the second node follows", m.holder.level(m.origin.mark()))
	killed := errors.New("the process is dead")
	stayed, went := 0, 0
	for step, hit := 1, true; hit; step++ {
		if err := os.RemoveAll(m.dir); err != nil {
			t.Fatal(err)
		}
		if err := os.CopyFS(m.dir, os.DirFS(m.backup)); err != nil {
			t.Fatal(err)
		}
		err := m.discardHeard(func() vfs.FS {
			done := 0
			hit = false
			return vfstest.NewFaulty(vfs.OS(), func(vfstest.Op) error {
				if done++; done >= step {
					hit = true
					return killed
				}
				return nil
			})
		})
		if (err == nil) != !hit {
			t.Fatalf("killed at step %d, %v: %v", step, hit, err)
		}
		if m.there() {
			stayed++
		} else {
			went++
		}
		if err := m.discardHeard(osFS); err != nil {
			t.Fatalf("again after step %d: %v", step, err)
		}
		if _, err := os.Stat(m.dir); !errors.Is(err, os.ErrNotExist) {
			t.Fatalf("after step %d there is something left: %v", step, err)
		}
	}
	if stayed == 0 || went < 2 {
		t.Errorf("the copy was there after %d kills, and not after %d", stayed, went)
	}
	name := events.JournalStream(events.DirectoryName{Pool: "vms", Path: "/prod"}, westID)
	if state, err := m.at.Bus.State(t.Context(), name); err != nil || state.Last < state.First {
		t.Errorf("the site's journal: %+v, %v", state, err)
	}
	if !bytes.Equal(content(t, m.holder, "disk0", 8<<20), m.origin.want("disk0")) {
		t.Error("the copy in use differs from its source")
	}
	m.release()
}
