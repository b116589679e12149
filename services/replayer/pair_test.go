package replayer

import (
	"context"
	"crypto/sha256"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/google/go-cmp/cmp"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/nbd"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/services/journal"
	"tidemark/services/replayer/internal/follow"
)

// party is a site with both services that hold directories, and one directory. The test
// plays policy and notifier.
type party struct {
	others       sync.Map    // the ids of further directories, by path
	listsReplica atomic.Bool // its list of directories shows a replica, whatever the role

	t         testing.TB
	at        *sitetest.Site
	id        events.DirectoryID
	fs        vfs.FS // for the services that start from now on; nil is the operating system's
	owner     *journal.Service
	follower  *Service
	owns      atomic.Bool
	stopOwner func()
	stop      func() // of the follower
}

// newPair starts two sites that are peers of each other.
func newPair(t testing.TB) (east, west *party) {
	t.Helper()
	east, west = newParty(t, "east", eastID), newParty(t, "west", westID)
	befriend(t, east, west, east.at.Server.URL(), west.at.Server.URL())
	return east, west
}

func newParty(t testing.TB, name string, id events.DirectoryID) *party {
	t.Helper()
	return newPartyAt(t, sitetest.Start(t, name), id)
}

func newPartyAt(t testing.TB, at *sitetest.Site, id events.DirectoryID) *party {
	t.Helper()
	p := &party{t: t, at: at, id: id}
	stop, err := rpc.Serve(context.Background(), p.at.Bus.Conn(), p.at.Log,
		api.SharedResolve.At("vms").Handle(func(_ context.Context, name events.DirectoryName) (api.Directory, error) {
			d := p.directory()
			if id, ok := p.others.Load(name.Path); ok {
				d.ID, d.Path = id.(events.DirectoryID), name.Path
			}
			return d, nil
		}),
		rpc.On(api.SharedList.At("vms").Subject(), func(context.Context, api.PoolFilter) ([]api.Directory, error) {
			d := p.directory()
			if p.listsReplica.Load() {
				d.Role = events.Slave
			}
			return []api.Directory{d}, nil
		}))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(stop)
	p.restartOwner()
	p.restartFollower()
	return p
}

// directory is the site's map.
func (p *party) directory() api.Directory {
	d := api.Directory{ID: p.id, Pool: "vms", Path: "/prod", Role: events.Slave}
	if p.owns.Load() {
		d.Role = events.Master
	}
	return d
}

// restartOwner starts the journal service, which holds nothing.
func (p *party) restartOwner() {
	p.t.Helper()
	if p.stopOwner != nil {
		p.stopOwner()
	}
	p.owner = journal.New(journal.Deps{FS: p.fs, Bus: p.at.Bus, Node: p.at.Node, Log: p.at.Log, Timeouts: sitetest.Timeouts(p.t, journal.DefaultTimeouts()), JournalBytesMax: 1 << 30})
	p.stopOwner = sitetest.Run(p.t, p.owner.Run)
	<-p.owner.Ready()
}

// restartFollower starts the replayer, which holds nothing.
func (p *party) restartFollower() {
	p.t.Helper()
	if p.stop != nil {
		p.stop()
	}
	p.follower = New(Deps{FS: p.fs, Bus: p.at.Bus, Node: p.at.Node, Log: p.at.Log, Timeouts: sitetest.Timeouts(p.t, DefaultTimeouts()), JournalBytesMax: 1 << 30})
	p.stop = sitetest.Run(p.t, p.follower.Run)
	<-p.follower.Ready()
}

// own makes the site primary.
func (p *party) own(why events.TagReason) {
	p.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), sitetest.WaitTimeout)
	defer cancel()
	_, err := p.owner.Acquire(ctx, &events.AcquireRequested{
		Operation: "1", Directory: p.id, Role: events.Master, Epoch: 1,
		Pool: "vms", Path: "/prod", Promote: why,
	})
	if err != nil {
		p.t.Fatalf("%s: own: %v", p.at.Node.Site.Name, err)
	}
	p.owns.Store(true)
}

// follow makes the site follow.
func (p *party) follow() {
	p.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), sitetest.WaitTimeout)
	defer cancel()
	_, err := p.follower.Acquire(ctx, &events.AcquireRequested{
		Operation: "2", Directory: p.id, Role: events.Slave, Epoch: 2,
		Pool: "vms", Path: "/prod",
	})
	if err != nil {
		p.t.Fatalf("%s: follow: %v", p.at.Node.Site.Name, err)
	}
}

// release releases the directory: an owner by a demotion, a follower with all messages that it received.
func (p *party) release() {
	p.t.Helper()
	r := &events.ReleaseRequested{
		Operation: "3", Directory: p.id, Role: events.Slave, Epoch: 3,
		Pool: "vms", Path: "/prod", KeepAll: true,
	}
	release := p.follower.Release
	if p.owns.Swap(false) {
		r.Role, r.Demote, r.KeepAll = events.Master, true, false
		release = p.owner.Release
	}
	ctx, cancel := context.WithTimeout(context.Background(), sitetest.WaitTimeout)
	defer cancel()
	if _, quiesced, err := release(ctx, r); err != nil || !quiesced {
		p.t.Fatalf("%s: release: quiesced %v, %v", p.at.Node.Site.Name, quiesced, err)
	}
}

// ask sends a request about the directory.
func ask[Body, Reply any](p *party, kind api.HostRequest[Body, Reply], request any) (Reply, error) {
	ctx, cancel := context.WithTimeout(context.Background(), sitetest.WaitTimeout)
	defer cancel()
	return api.Retyped[any, Reply](kind).Call(ctx, api.AsFollower(api.ToHost(p.at.Bus.Conn(), p.id), events.RevisionNewest), request)
}

// must sends a request that is not refused.
func must[Body, Reply any](p *party, kind api.HostRequest[Body, Reply], request any) Reply {
	p.t.Helper()
	reply, err := ask(p, kind, request)
	if err != nil {
		p.t.Fatalf("%s: %s: %v", p.at.Node.Site.Name, kind, err)
	}
	return reply
}

func (p *party) exports() nbd.Exports {
	if p.owns.Load() {
		return p.owner.Exports()
	}
	return p.follower.Exports()
}

func (p *party) open(export string) nbd.Device {
	p.t.Helper()
	dev, err := p.exports().Open(context.Background(), export)
	if err != nil {
		p.t.Fatalf("%s: open %s: %v", p.at.Node.Site.Name, export, err)
	}
	return dev
}

// write writes to an image and waits until it is acknowledged.
func (p *party) write(image string, data []byte, off uint64) {
	p.t.Helper()
	dev := p.open("vms/prod/" + image)
	defer func() { _ = dev.Close(context.Background()) }()
	done := make(chan error, 1)
	dev.Write(context.Background(), data, off, false, func(err error) { done <- err })
	if err := <-done; err != nil {
		p.t.Fatalf("%s: write %d bytes to %s: %v", p.at.Node.Site.Name, len(data), image, err)
	}
}

func (p *party) read(export string) []byte {
	p.t.Helper()
	dev := p.open(export)
	defer func() { _ = dev.Close(context.Background()) }()
	data := make([]byte, dev.Info().Size)
	if err := dev.ReadAt(context.Background(), data, 0); err != nil {
		p.t.Fatalf("%s: read %s: %v", p.at.Node.Site.Name, export, err)
	}
	return data
}

// digest returns the digest of an export's content, of which it holds a little at a time:
// images of benchmarks are larger than the memory that they may take.
func (p *party) digest(export string) (sum [sha256.Size]byte) {
	p.t.Helper()
	dev := p.open(export)
	defer func() { _ = dev.Close(context.Background()) }()
	hash, size := sha256.New(), dev.Info().Size
	room := make([]byte, min(size, 256<<10))
	for off := uint64(0); off < size; off += uint64(len(room)) {
		room = room[:min(uint64(len(room)), size-off)]
		if err := dev.ReadAt(context.Background(), room, off); err != nil {
			p.t.Fatalf("%s: read %s: %v", p.at.Node.Site.Name, export, err)
		}
		hash.Write(room)
	}
	return [sha256.Size]byte(hash.Sum(nil))
}

// inventory is all that a site says of its copy.
type inventory struct {
	Contents  map[string][sha256.Size]byte // of every image and snapshot
	Images    []api.Image
	Snapshots []api.Snapshot
	Metadata  map[string]map[string]string
}

func (p *party) inventory() inventory {
	p.t.Helper()
	h := inventory{Contents: map[string][sha256.Size]byte{}, Metadata: map[string]map[string]string{}}
	names, err := p.exports().List(context.Background())
	if err != nil {
		p.t.Fatal(err)
	}
	for _, name := range names {
		h.Contents[name] = p.digest(name)
	}
	h.Images = must(p, api.ImageList, api.Nothing{})
	h.Snapshots = must(p, api.SnapList, api.ImageRequest{})
	for i := range h.Images { // what is each copy's own
		image := &h.Images[i]
		h.Metadata[image.Image] = must(p, api.MetadataList, api.ImageRequest{Image: image.Image})
		image.Directory, image.ReadOnly, image.Objects, image.UsedBytes = "", false, 0, 0
	}
	for i := range h.Snapshots {
		h.Snapshots[i].UsedBytes = 0
	}
	return h
}

// sameAs waits until a follower is level with an owner that is not written, and compares all
// that they hold.
func (p *party) sameAs(owner *party) inventory {
	p.t.Helper()
	var at, here api.Status
	sitetest.Eventually(p.t, p.at.Node.Site.Name+" is level with "+owner.at.Node.Site.Name, func() bool {
		at = must(owner, api.DirectoryStatus, api.Nothing{})
		here = must(p, api.DirectoryStatus, api.Nothing{})
		return at.Applied.Same(at.Position) && here.Applied.Same(at.Position) && here.State == string(follow.Replaying)
	})
	for _, f := range p.follower.followers.All() {
		f.AwaitOpen(p.t.Context()) // a list of exports does not wait
	}
	want, got := owner.inventory(), p.inventory()
	if diff := cmp.Diff(want, got); diff != "" {
		p.t.Fatalf("%s differs from %s at %v (-want +got):\n%s", p.at.Node.Site.Name, owner.at.Node.Site.Name, at.Position.Position, diff)
	}
	return want
}

func TestPairFollowsWrites(t *testing.T) {
	t.Parallel()
	east, west := newPair(t)
	east.own("")
	must(east, api.ImageCreate, api.ImageCreateRequest{Image: "disk0", Size: 8 << 20})
	east.write("disk0", []byte("before"), 5<<20)
	west.follow()
	east.write("disk0", make([]byte, 3<<20), 1)
	west.sameAs(east)
}
