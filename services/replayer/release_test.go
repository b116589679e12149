package replayer

import (
	"errors"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/internal/store/applier"
)

// releaseMax is the longest that a follower takes to release a directory, whatever its source does.
const releaseMax = 2 * time.Second

// A first sync is ended in the middle, at once, over a sound link and over one that is dead;
// when the directory is followed again it goes on.
//
// A release ends a first sync at once, while it starts and while it copies objects.
func TestFirstSyncIsReleasedAtOnce(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	l := newLinked(t)
	must(l.east, api.ImageCreate, api.ImageCreateRequest{Image: "large", Size: 16 << 20, ObjectSize: 1 << 20})
	for off := range uint64(4) {
		l.east.write("large", noise(4<<20), off<<22)
	}
	l.limit(t, 4<<20)
	copied := func() uint64 {
		p := must(l.west, api.DirectoryStatus, api.Nothing{}).Progress
		if p == nil {
			return 0
		}
		return p.Objects
	}
	had := uint64(0)
	for _, fail := range []func(){func() {}, l.link.BlackHole} {
		l.west.follow()
		sitetest.Eventually(t, "some objects more are copied", func() bool { return copied() > had })
		fail()
		began := time.Now()
		l.west.release()
		sitetest.Prompt(t, "a release", began, releaseMax)
		had++
	}
	l.link.Heal()
	l.limit(t, 0)
	l.west.follow()
	l.west.sameAs(l.east)
}

// Ten times the owner opens, writes and ends; each has a tag of its own. Claims and entries are
// followed in order.
func TestManyTagsAreFollowed(t *testing.T) {
	t.Parallel()
	l := newLinked(t)
	l.west.follow()
	for i := range uint64(10) {
		l.east.restartOwner()
		l.east.own("")
		l.east.write("disk0", noise(4096), i<<12)
	}
	l.west.sameAs(l.east)
	at := must(l.west, api.DirectoryStatus, api.Nothing{})
	if owner := must(l.east, api.DirectoryStatus, api.Nothing{}); at.Tag != owner.Tag {
		t.Errorf("west has tag %d, east %d", at.Tag, owner.Tag)
	}
}

// A follower that was fenced finds that out when it says how far it has come, applies and says
// nothing more, at either site. Asked again in a later epoch it goes on where it stood, and ends
// as the origin is.
func TestFencedFollower(t *testing.T) {
	t.Parallel()
	o, s, at, _ := levelWest(t, 4<<20, 50)
	f := s.followers.Get(westID)
	at.Fence(t, westID, 1)
	o.random(50)
	o.settle()
	sitetest.Eventually(t, "west is fenced", func() bool {
		if own := f.Status.Copy(); own != nil {
			own.Applier.RequestCheckpoint()
		}
		return f.Dir.Token.Revoked() && f.Status.Copy() == nil
	})
	stood, there := f.Status.Marks(), o.lastWord()
	o.random(100)
	o.settle()
	if err := f.Status.Err(); !errors.Is(err, applier.ErrFenced) {
		t.Errorf("it says %v", err)
	}
	r := &events.AcquireRequested{
		Operation: "2", Directory: westID, Role: events.Slave, Epoch: 1, Pool: "vms", Path: "/prod",
	}
	if _, err := s.Acquire(t.Context(), r); fault.CodeOf(err) != fault.Fenced {
		t.Errorf("acquired in a fenced epoch: %v", err)
	}
	if now := f.Status.Marks(); now != stood || f.Status.Copy() != nil {
		t.Errorf("a fenced follower went on from %+v to %+v", stood, now)
	}
	if said := o.lastWord(); *said != *there {
		t.Errorf("a fenced follower told the source %+v", said)
	}
	m, err := at.Bus.Last(t.Context(), events.StreamPositions, events.PositionSubject(westID, s.shared.Followers.Self()))
	if err != nil {
		t.Fatal(err)
	}
	fence, err := at.Bus.Last(t.Context(), events.StreamPositions, events.FenceSubject(westID))
	if err != nil || m.Sequence > fence.Sequence {
		t.Errorf("a fenced follower published message %d, behind the fence %d: %v", m.Sequence, fence.Sequence, err)
	}
	r.Operation, r.Epoch = "3", 2
	if _, err := s.Acquire(t.Context(), r); err != nil {
		t.Fatal(err)
	}
	sitetest.Eventually(t, "west goes on", s.level(o.mark()))
}

// The same after a swap, when the site's journal is to be recreated: a follower that is fenced after it has opened the
// copy leaves the journal to its successor.
func TestFencedFollowerDropsNoJournal(t *testing.T) {
	t.Parallel()
	o, s, at, stop := levelWest(t, 4<<20, 0)
	o.random(5)
	o.settle()
	sitetest.Eventually(t, "west has a journal", s.level(o.mark()))
	stop()
	s = New(Deps{Bus: at.Bus, Node: at.Node, Log: at.Log, Timeouts: sitetest.Timeouts(t, DefaultTimeouts())})
	f := s.newFollower(&events.AcquireRequested{
		Directory: westID, Role: events.Slave, Epoch: 1, Pool: "vms", Path: "/prod",
	})
	r, err := f.OpenStore(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = r.Close() }()
	if err := r.BecomeReplacement(1, ""); err != nil {
		t.Fatal(err)
	}
	at.Fence(t, westID, 1)
	if _, err := f.OpenJournal(t.Context(), r); !errors.Is(err, applier.ErrFenced) {
		t.Errorf("a fenced follower: %v", err)
	}
	name := events.JournalStream(events.DirectoryName{Pool: "vms", Path: "/prod"}, westID)
	if state, err := at.Bus.State(t.Context(), name); err != nil || state.Last == 0 {
		t.Errorf("its successor's journal ends at %d, %v", state.Last, err)
	}
}
