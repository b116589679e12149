package bench

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/cluster/site"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/stream/bus"
	"tidemark/services/replayer"
)

// Replay measures how fast a replica replays a backlog of writes, from the replica's start to the checkpoint that
// covers the whole backlog. The backlog consists of random single-block writes that add up to half the image.
//
// The replay is compared with two baselines. The first only reads the same journal. The second, if fio is installed,
// writes as much data to a file, bypassing the page cache. Each of these three runs starts after the disk has finished
// the previous run's work.
func Replay(ctx context.Context, o Options) ([]Result, error) {
	o, remove, err := makeWorkFolder(o)
	if err != nil {
		return nil, err
	}
	defer remove()
	east, err := newLocalSite(ctx, o, "east")
	if err != nil {
		return nil, err
	}
	defer east.stop()

	// No policy service runs, so this handler tells the replica which directory to follow.
	resolve := func(context.Context, events.DirectoryName) (api.Directory, error) {
		return api.Directory{ID: benchDirectory, Pool: "bench", Path: "/", Role: events.Master}, nil
	}
	stop, err := rpc.Serve(ctx, east.bus.Conn(), o.Log, api.SharedResolve.At("bench").Handle(resolve))
	if err != nil {
		return nil, err
	}
	defer stop()

	west, err := newFollower(ctx, o, east)
	if err != nil {
		return nil, err
	}
	defer west.stop()
	return west.measureRounds(ctx)
}

// measureRounds compares the replica's replay of a backlog with two baselines: only reading the journal, and writing as
// much data with fio. Each round runs all three in turn. It returns a result for each baseline, and omits the second if
// fio is not installed.
func (f *follower) measureRounds(ctx context.Context) ([]Result, error) {
	reading := comparison{Name: "replay", Unit: "MB/s", What: "reading the same journal and dropping it"}
	writing := comparison{Name: "replay", Unit: "MB/s", What: "fio writing as much to a file with O_DIRECT, 32 at a time"}
	_, err := exec.LookPath("fio")
	withFio := err == nil
	for range f.o.Rounds {
		read, err := f.readRound(ctx)
		if err != nil {
			return nil, fmt.Errorf("replay: reading: %w", err)
		}
		written := 0.0
		if withFio {
			if written, err = f.fioRound(ctx); err != nil {
				return nil, fmt.Errorf("replay: %w", err)
			}
		}
		replayed, err := f.replayRound(ctx)
		if err != nil {
			return nil, fmt.Errorf("replay: %w", err)
		}
		reading.add(replayed, read)
		writing.add(replayed, written)
	}
	if !withFio {
		return []Result{reading.result()}, nil
	}
	return []Result{reading.result(), writing.result()}, nil
}

// fioRound measures the raw disk as a baseline for a replica's replay, and returns MB/s. fio makes as many random
// writes as the replica replays, to a fully allocated file of the image's size. It uses libaio, because fio's default
// engine ignores the depth. The file is synced after the measurement, because fio leaves its data in the disk's cache,
// which would slow down the replay that follows.
func (f *follower) fioRound(ctx context.Context) (float64, error) {
	file := filepath.Join(f.o.Dir, "raw")
	args := []string{
		"--name=raw", "--filename=" + file, "--ioengine=libaio", "--direct=1", "--iodepth=32", "--norandommap", "--randrepeat=0",
		"--rw=randwrite", fmt.Sprintf("--bs=%d", f.o.Block), fmt.Sprintf("--size=%d", f.o.Size),
	}
	if _, err := os.Stat(file); err != nil { // the first round creates and fills the file
		fill := append(slices.Clone(args), "--rw=write", "--bs=1M", "--end_fsync=1")
		if out, err := exec.CommandContext(ctx, "fio", fill...).CombinedOutput(); err != nil {
			return 0, fmt.Errorf("fio: %w: %s", err, out)
		}
	}

	args = append(args, fmt.Sprintf("--io_size=%d", f.o.Size/2), "--output-format=json")
	out, err := exec.CommandContext(ctx, "fio", args...).Output()
	if err != nil {
		return 0, fmt.Errorf("fio: %w: %s", err, out)
	}

	var report struct {
		Jobs []struct {
			Write struct {
				Rate float64 `json:"bw_bytes"` // bytes per second
			} `json:"write"`
		} `json:"jobs"`
	}
	if err := json.Unmarshal(out, &report); err != nil || len(report.Jobs) != 1 {
		return 0, fmt.Errorf("report of fio: %w: %s", err, out)
	}
	return report.Jobs[0].Write.Rate / 1e6, syncFile(file)
}

func syncFile(name string) error {
	file, err := os.Open(name)
	if err != nil {
		return err
	}
	return errors.Join(file.Sync(), file.Close())
}

// follower is the replica site, which follows east from the same process.
type follower struct {
	o    Options
	east *localSite
	bus  *bus.Bus
	node site.Node
	stop func()
}

// newFollower starts the replica site, and runs the first sync of the directory of east, the primary site.
func newFollower(ctx context.Context, o Options, east *localSite) (*follower, error) {
	server, b, err := newServer(ctx, o, "west", "files")
	if err != nil {
		return nil, err
	}
	f := &follower{o: o, east: east, bus: b, stop: func() {
		b.Close()
		server.Stop()
	}}
	if err := f.createSite(ctx); err != nil {
		f.stop()
		return nil, err
	}
	f.node.URL = server.URL()
	_, err = f.follow(ctx)
	return f, err
}

func (f *follower) createSite(ctx context.Context) error {
	if err := f.bus.EnsureStreams(ctx, events.SiteStreams()); err != nil {
		return err
	}
	self, err := site.Identify(ctx, f.bus, "west")
	if err != nil {
		return err
	}
	f.node = site.Node{Site: self, Name: "bench", Incarnation: "1", Data: filepath.Join(f.o.Dir, "west")}
	return errors.Join(
		addPeer(ctx, f.bus, f.east.node),
		addPeer(ctx, f.east.bus, f.node),
	)
}

// addPeer makes other a peer of the benchmark's pool at the site of b, and enables mirroring.
func addPeer(ctx context.Context, b *bus.Bus, other site.Node) error {
	_, err := b.Publish(ctx, events.StreamPools, &events.PeerAdded{
		Pool: "bench", Peer: other.Site.UUID, Site: other.Site.Name, URL: other.URL, Direction: events.ReceiveAndSend,
	})
	if err != nil {
		return err
	}
	_, err = b.Publish(ctx, events.StreamPools, &events.MirrorEnabled{Pool: "bench"})
	return err
}

// follow runs the replica until it has committed everything that the primary has logged, and returns how long that
// took.
func (f *follower) follow(ctx context.Context) (time.Duration, error) {
	head, err := f.east.status(ctx)
	if err != nil {
		return 0, err
	}
	start := time.Now()
	s := replayer.New(replayer.Deps{Bus: f.bus, Node: f.node, Log: f.o.Log, JournalBytesMax: benchJournal})
	ctx, cancel := context.WithCancel(ctx)
	ended := make(chan error, 1)
	go func() { ended <- s.Run(ctx) }()
	<-s.Ready()
	_, err = s.Acquire(ctx, &events.AcquireRequested{
		Directory: benchDirectory, Role: events.Slave, Pool: "bench", Path: "/",
	})
	if err == nil {
		err = awaitCommit(ctx, f.bus, head.Position)
	}
	took := time.Since(start)
	cancel()
	return took, errors.Join(err, <-ended)
}

// awaitCommit waits until the site publishes head as a commit position.
func awaitCommit(ctx context.Context, b *bus.Bus, head events.Mark) error {
	err := b.Watch(ctx, events.StreamPositions, "tidemark.position.>", func() {}, func(_ uint64, fact events.Fact) error {
		if p, ok := fact.(*events.PositionCommitted); ok && p.Mark.Same(head) {
			return errCommitted
		}
		return nil
	})
	if errors.Is(err, errCommitted) {
		return nil
	}
	return fmt.Errorf("wait for a checkpoint: %w", err)
}

var errCommitted = errors.New("level")

func (s *localSite) status(ctx context.Context) (api.Status, error) {
	return api.DirectoryStatus.Call(ctx, api.ToHost(s.bus.Conn(), benchDirectory), api.Nothing{})
}

// readRound writes a backlog of random writes at the primary. It then measures only reading that backlog from the
// journal, and returns MB/s.
func (f *follower) readRound(ctx context.Context) (float64, error) {
	status, err := f.east.status(ctx)
	if err != nil {
		return 0, err
	}
	before, err := f.east.bus.State(ctx, status.Stream)
	if err != nil {
		return 0, err
	}
	if err := f.fill(ctx); err != nil {
		return 0, err
	}
	after, err := f.east.bus.State(ctx, status.Stream)
	if err != nil {
		return 0, err
	}
	start := time.Now()
	err = f.east.bus.ReadTo(ctx, status.Stream, before.Last+1, after.Last, func(bus.Message) error { return nil })
	return f.megabytes() / time.Since(start).Seconds(), err
}

// noiseBytes is the length after which a backlog's data repeats. It is more than a link compresses at once.
const noiseBytes = 4 * events.FeedBytesMax

// fill writes the backlog for the replica to replay: random single-block writes at the primary that add up to half the
// image. It waits until the primary has committed them.
func (f *follower) fill(ctx context.Context) error {
	dev, err := f.east.open(ctx)
	if err != nil {
		return err
	}
	// Like fio's, the data must not compress, or the link would carry almost nothing.
	noise := make([]byte, noiseBytes+f.o.Block)
	_, _ = rand.NewChaCha8([32]byte{}).Read(noise) // it cannot fail

	slots := make(chan error, f.o.Depth) // a write takes a slot, and returns it with its result
	for range f.o.Depth {
		slots <- nil
	}
	for i := range f.writes() {
		if err := <-slots; err != nil {
			return err
		}
		start := i * f.o.Block % noiseBytes
		dev.Write(ctx, noise[start:start+f.o.Block], f.o.randomOffset(), false, func(err error) { slots <- err })
	}
	for range f.o.Depth {
		if err := <-slots; err != nil {
			return err
		}
	}

	if err := dev.Close(ctx); err != nil {
		return err
	}
	status, err := f.east.status(ctx)
	if err != nil {
		return err
	}
	return awaitCommit(ctx, f.east.bus, status.Position)
}

func (f *follower) writes() int        { return int(f.o.Size/2) / f.o.Block }
func (f *follower) megabytes() float64 { return float64(f.writes()*f.o.Block) / 1e6 }

// replayRound measures replaying the backlog that readRound wrote.
func (f *follower) replayRound(ctx context.Context) (float64, error) {
	took, err := f.follow(ctx)
	return f.megabytes() / took.Seconds(), err
}
