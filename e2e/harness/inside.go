package harness

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/vfs/vfstest"
	siteid "tidemark/internal/cluster/site"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/nbd"
	"tidemark/internal/stream/bus"
	"tidemark/internal/stream/frontlog"
	"tidemark/internal/stream/natsd"
	"tidemark/services/journal"
	"tidemark/services/notifier"
	"tidemark/services/policy"
	"tidemark/services/replayer"
)

// Inside is a site that runs in the test's own process, put together as `tidemark serve`
// does it, on disks whose power can be cut.
type Inside struct {
	*Site
	log    *os.File
	nats   *natsd.Server
	disk   *logDisk
	crash  *vfstest.Crash
	Front  frontlog.Mode
	folder string // the present data folder
	Stop   func()
}

// NewInside makes a site that has not been started.
func NewInside(t testing.TB, name string) *Inside {
	s := NewSite(t, name)
	log := filepath.Join(s.Dir, "inside.log")
	s.Logs = append(s.Logs, log)
	in := &Inside{Site: s, folder: s.Data()}
	var err error
	if in.log, err = os.OpenFile(log, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if in.Stop != nil {
			in.Stop()
		}
		_ = in.log.Close() // only a log
	})
	return in
}

// Start starts the site on its present folder.
func (in *Inside) Start() {
	in.T.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	log := slog.New(slog.NewJSONHandler(in.log, nil))
	node := in.open(ctx, log)
	b, err := bus.Connect(bus.Config{Name: in.Name, Syncer: in.nats, Log: log, Dial: in.nats.Dial, Options: []nats.Option{in.nats.InProcess()}})
	in.must(err)
	in.must(b.EnsureStreams(ctx, events.SiteStreams()))
	node.Site, err = siteid.Identify(ctx, b, in.Name)
	in.must(err)

	owner := journal.New(journal.Deps{
		Timeouts: sitetest.Timeouts(in.T, journal.DefaultTimeouts()),
		Bus:      b, Node: node, Log: log, JournalBytesMax: 1 << 30, FS: in.crash, FrontLog: in.Front, Rings: in.nats.Rings(),
		Boot: in.folder, // a new one after each power cut
	})
	follower := replayer.New(replayer.Deps{Bus: b, Node: node, Log: log, Timeouts: sitetest.Timeouts(in.T, replayer.DefaultTimeouts()), JournalBytesMax: 1 << 30})
	directories := policy.New(policy.Deps{Bus: b, Node: node, Log: log, Timeouts: sitetest.Timeouts(in.T, policy.DefaultTimeouts())})
	roster := notifier.New(notifier.Deps{Bus: b, Node: node, Log: log, Timeouts: sitetest.Timeouts(in.T, notifier.DefaultTimeouts())})
	server := nbd.New(nbd.Config{Exports: owner.Exports(), Log: log})
	_ = os.Remove(in.Socket) // of the last start
	listener, err := net.Listen("unix", in.Socket)
	in.must(err)
	var running sync.WaitGroup
	for _, run := range []func(context.Context) error{
		owner.Run, follower.Run, directories.Run, roster.Run,
		func(ctx context.Context) error { return server.Serve(ctx, listener) },
	} {
		running.Go(func() {
			if err := run(ctx); err != nil && !errors.Is(err, context.Canceled) {
				log.Error("a part of the site ended", "error", err)
			}
		})
	}
	for _, ready := range []<-chan struct{}{owner.Ready(), follower.Ready(), directories.Ready(), roster.Ready()} {
		<-ready
	}
	in.Stop = func() {
		cancel()
		running.Wait()
		b.Close()
		in.nats.Stop()
		in.Stop, in.nats, in.disk, in.crash = nil, nil, nil, nil // they hold copies of all files
	}
}

// open lays the disks under the folder, and starts NATS on it.
func (in *Inside) open(ctx context.Context, log *slog.Logger) siteid.Node {
	in.T.Helper()
	in.must(os.MkdirAll(in.folder, 0o700))
	store := filepath.Join(in.folder, "nats")
	in.must(os.MkdirAll(store, 0o700))
	in.disk, in.crash = newLogDisk(store), vfstest.NewCrash(vfs.OS(), nil)
	in.must(in.disk.adopt())
	var err error
	in.nats, err = natsd.Start(ctx, natsd.Config{
		Name: in.Name + "-1", Dir: store, Listen: in.Site.NATS, Sync: natsd.SyncFiles, Log: log, Fsync: func(f *os.File) error { return in.disk.fsync(f.Name()) },
		FS: gatedFS{in.crash, in.disk},
	})
	in.must(err)
	incarnation, err := siteid.NewID()
	in.must(err)
	data, err := siteid.DataID(in.folder)
	in.must(err)
	return siteid.Node{Name: in.Name + "-1", Incarnation: incarnation, Data: in.folder, DataID: data, URL: in.URL()}
}

func (in *Inside) must(err error) {
	in.T.Helper()
	if err != nil {
		in.T.Fatal(err)
	}
}

// ringsLeft writes what a power cut leaves of the front logs into the next data folder.
func (in *Inside) ringsLeft(next string, random *rand.Rand) error {
	rings := filepath.Join("nats", "front")
	if _, err := os.Stat(filepath.Join(in.folder, rings)); err != nil {
		return ignoreVanished(err)
	}
	return in.crash.Image(filepath.Join(in.folder, rings), filepath.Join(next, rings), random)
}

// CutPower makes a folder of the disks' current content, calls then, and makes the folder the site's own. Nothing
// becomes durable from then on, so the site, which runs until it is stopped, acknowledges nothing that the folder
// lacks.
func (in *Inside) CutPower(random *rand.Rand, then func()) {
	in.T.Helper()
	next, err := os.MkdirTemp(in.Dir, "data")
	in.must(err)
	in.disk.gate.Lock()
	// First the copies, then the log. No sync is reported meanwhile, so the copies hold only what the log held before.
	err = in.crash.Image(filepath.Join(in.folder, "replicas"), filepath.Join(next, "replicas"), random)
	if err == nil {
		err = os.Link(filepath.Join(in.folder, "node.id"), filepath.Join(next, "node.id"))
	}
	if err == nil {
		in.disk.survivors(in.T, filepath.Join(next, "nats"), random)
		err = in.ringsLeft(next, random)
		then()
	}
	in.disk.gone = true
	in.disk.gate.Unlock()
	in.must(err)
	in.Stop()
	in.must(os.RemoveAll(in.folder))
	in.folder = next
}
