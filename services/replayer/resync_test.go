package replayer

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/internal/stream/bus"
	"tidemark/services/replayer/internal/follow"
	"tidemark/services/replayer/internal/mirror"
)

// resync has a site that follows, or is to, give up what only it has.
func (p *party) resync(number uint64, keep bool) {
	p.t.Helper()
	p.stopFollowing()
	p.acquire(number, keep)
}

// stopFollowing releases a follower's directory, without storing the messages that are not safe.
func (p *party) stopFollowing() {
	p.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), sitetest.WaitTimeout)
	defer cancel()
	_, quiesced, err := p.follower.Release(ctx, &events.ReleaseRequested{
		Operation: "4", Directory: p.id, Role: events.Slave, Epoch: 2, Pool: "vms", Path: "/prod",
	})
	if err != nil || !quiesced {
		p.t.Fatalf("%s: let go: quiesced %v, %v", p.at.Node.Site.Name, quiesced, err)
	}
}

func (p *party) acquire(number uint64, keep bool) {
	p.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), sitetest.WaitTimeout)
	defer cancel()
	_, err := p.follower.Acquire(ctx, &events.AcquireRequested{
		Operation: "5", Directory: p.id, Role: events.Slave, Epoch: 2,
		Pool: "vms", Path: "/prod", Resync: number, KeepRefused: keep,
	})
	if err != nil {
		p.t.Fatalf("%s: follow: %v", p.at.Node.Site.Name, err)
	}
}

func (p *party) shows(state follow.State, why string) func() bool {
	return func() bool {
		status, err := ask(p, api.DirectoryStatus, api.Nothing{})
		return err == nil && status.State == string(state) && strings.Contains(status.Error.String(), why)
	}
}

// notes returns what a site noted of a kind, oldest first.
func (p *party) notes(what events.Lifecycle) []string {
	p.t.Helper()
	select {
	case <-p.follower.shared.Events.Flush(): // what was said is stored
	case <-time.After(3 * time.Second): // the follower does not run
	}
	state, err := p.at.Bus.State(p.t.Context(), events.StreamLifecycle)
	if err != nil {
		p.t.Fatal(err)
	}
	var all []string
	err = p.at.Bus.ReadTo(p.t.Context(), events.StreamLifecycle, state.First, state.Last, func(m bus.Message) error {
		fact, err := events.Unmarshal(m.Data)
		if note, ok := fact.(*events.LifecycleNoted); ok && note.What == what {
			all = append(all, note.Detail)
		}
		return err
	})
	if err != nil {
		p.t.Fatal(err)
	}
	return all
}

// findingBytes bounds what is read of a journal to find the place in it, whatever the image's
// size: one message.
const findingBytes = events.MessageBytesMax

// travelled returns what the last resync that ended says it cost, in bytes.
func (p *party) travelled() (bytes uint64) {
	p.t.Helper()
	notes := p.notes(events.ResyncEnded)
	if len(notes) == 0 {
		p.t.Fatal("no resync ended")
	}
	if _, err := fmt.Sscanf(notes[len(notes)-1], "request %d: %d bytes travelled", new(uint64), &bytes); err != nil {
		p.t.Fatal(err)
	}
	return bytes
}

// scribble writes random blocks of 4 KiB to an image.
func (p *party) scribble(rng *rand.Rand, image string, size uint64, blocks int) {
	p.t.Helper()
	dev := p.open("vms/prod/" + image)
	defer func() { _ = dev.Close(context.Background()) }()
	const depth = 64
	done := make(chan error, depth)
	flying := 0
	settle := func(most int) {
		for ; flying > most; flying-- {
			if err := <-done; err != nil {
				p.t.Fatal(err)
			}
		}
	}
	for range blocks {
		settle(depth - 1)
		data := make([]byte, 4096)
		for i := range data {
			data[i] = byte(rng.Uint32())
		}
		dev.Write(context.Background(), data, rng.Uint64N(size/4096)*4096, false, func(err error) { done <- err })
		flying++
	}
	settle(0)
}

// splitBrain makes two sites that were level both write: west was promoted by force, and is
// to give that up.
func splitBrain(t testing.TB, images int, size uint64) (east, west *party, rng *rand.Rand) {
	t.Helper()
	rng = rand.New(rand.NewPCG(1, 2))
	east, west = newPair(t)
	east.own("")
	for i := range images {
		name := fmt.Sprint("disk", i)
		must(east, api.ImageCreate, api.ImageCreateRequest{Image: name, Size: size})
		for off := uint64(0); off < size; off += 256 << 10 {
			data := make([]byte, 256<<10)
			for j := range data {
				data[j] = byte(rng.Uint32())
			}
			east.write(name, data, off)
		}
	}
	west.follow()
	west.sameAs(east)
	west.release()
	west.own(events.TagForced)
	return east, west, rng
}

// After a split brain the side that is told to gives up what it has, and only what differs
// travels.
func TestResyncAfterSplitBrain(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	const size = 64 << 20
	east, west, rng := splitBrain(t, 1, size)
	east.scribble(rng, "disk0", size, size/4096/100)
	west.scribble(rng, "disk0", size, size/4096/100)
	must(west, api.ImageCreate, api.ImageCreateRequest{Image: "onlyhere", Size: 1 << 20})
	must(east, api.ImageCreate, api.ImageCreateRequest{Image: "onlythere", Size: 1 << 20})
	west.release()
	west.follow()
	sitetest.Eventually(t, "the split brain is seen", west.shows(follow.SplitBrain, ""))
	west.resync(1, false)
	west.sameAs(east)
	if got := west.travelled(); got > size*3/100+findingBytes {
		t.Errorf("%d bytes travelled, %.2f %% of the image", got, float64(got)*100/size)
	}
	// It goes on, and it is done once.
	east.write("disk0", []byte("after"), 12345)
	west.sameAs(east)
	west.stopFollowing()
	west.restartFollower()
	west.acquire(1, false)
	east.write("disk0", []byte("later"), 54321)
	west.sameAs(east)
	if n := len(west.notes(events.ResyncStarted)); n != 1 {
		t.Errorf("%d resyncs began", n)
	}
}

// A copy that a resync was preparing, and that was killed while it followed, may have in its
// files what only the owner of that time had. It goes on with that owner and no other.
func TestPreparedCopyGoesOnWithItsOwner(t *testing.T) {
	t.Parallel()
	east, west := levelPair(t)
	left := filepath.Join(sitetest.Folder(t), "left") // as it would be after a kill
	copied := func() *store.Store {
		t.Helper()
		if err := os.CopyFS(left, os.DirFS(west.at.Node.ReplicaDir(westID))); err != nil {
			t.Fatal(err)
		}
		r, err := store.Open(vfs.OS(), left)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = r.Close() })
		return r
	}
	west.stopFollowing()
	staging := copied()
	goesOn := func(p *party) error {
		t.Helper()
		f := p.follower.followers.Get(p.id)
		src, err := f.Selector.Connect(t.Context(), nil, mirror.Binding{})
		if err != nil {
			t.Fatal(err)
		}
		defer src.Close()
		return f.NewResync(nil).CheckResumable(t.Context(), staging, src)
	}
	west.follow()
	if err := goesOn(west); err != nil {
		t.Errorf("the owner of that time is refused: %v", err)
	}
	west.release()
	east.release()
	west.own(events.TagForced)
	east.follow()
	east.sameAs(west)
	if err := goesOn(east); !errors.Is(err, follow.ErrStartOver) {
		t.Errorf("another owner is gone on with: %v", err)
	}
}

// A directory that was created again gives out the same tags, and so the same versions of
// other content. A resync to it takes nothing by its version from the copy of the former.
func TestResyncToAnotherDirectory(t *testing.T) {
	t.Parallel()
	o := newOrigin(t)
	write := func(value byte) {
		data := bytes.Repeat([]byte{value}, 8192)
		o.create("disk0", 4<<20)
		o.entry(o.images[0], events.Written{Image: 1, Data: data}, 0, data)
		o.publish()
		o.settle()
	}
	write(1)
	s, _, _ := west(t, sitetest.Folder(t), o)
	sitetest.Eventually(t, "west is level", s.level(o.mark()))
	former := o.mark()
	s.release(t, false)
	o.history, o.tag = "another", 0
	o.restartHistory()
	write(2)
	if o.mark().Position != former.Position {
		t.Fatalf("positions %v and %v: the test is to reuse them", former.Position, o.mark().Position)
	}
	if _, err := s.Acquire(t.Context(), &events.AcquireRequested{
		Operation: "2", Directory: westID, Role: events.Slave, Epoch: 2,
		Pool: "vms", Path: "/prod", Resync: 1, History: "another",
	}); err != nil {
		t.Fatal(err)
	}
	sitetest.Eventually(t, "west holds the new directory", s.level(o.mark()))
	if !bytes.Equal(content(t, s, "disk0", 4<<20), o.want("disk0")) {
		t.Error("west holds something of the former directory")
	}
}
