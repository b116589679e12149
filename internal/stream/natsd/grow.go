package natsd

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/wait"
	"tidemark/internal/stream/natsd/jsfile"
)

// [Grow] is the only safe way to bring a single server's store into a cluster. A clustered server deletes the streams
// on its disk that the cluster does not know. A stream that is created with three replicas at once may be led by an
// empty replica, which then empties the others. So the server joins without its streams, has the cluster create each of
// them empty on this server, and only then puts their files in place. No step races against a timer, and no client is
// served before the end: until then the store that was moved away is authoritative, and a start without a cluster
// reverts to it.

// stage is the progress of a growth. It is stored after each step, and each step can be repeated.
type stage string

const (
	stageSingle    stage = ""          // no growth has begun
	stageListed    stage = "listed"    // the store is synced, and its contents are recorded
	stagePlaced    stage = "placed"    // the store is moved away; the cluster has its streams, with one replica here
	stageAdopted   stage = "adopted"   // the streams hold the recorded contents
	stageRaised    stage = "raised"    // on three servers: there is no way back
	stageReverting stage = "returning" // the growth is being aborted
)

// growthStep leads from one stage to the next.
type growthStep struct {
	do   func(*grower, context.Context) error
	next stage
}

func growthSteps() map[stage]growthStep {
	return map[stage]growthStep{
		stageSingle:    {(*grower).list, stageListed},
		stageListed:    {(*grower).place, stagePlaced},
		stagePlaced:    {(*grower).adopt, stageAdopted},
		stageAdopted:   {(*grower).raise, stageRaised},
		stageReverting: {(*grower).revert, stageSingle},
	}
}

const (
	// growthTries is how many times one start tries to adopt the streams, if they differ from the single server's.
	growthTries = 3
	// privateAddress keeps clients and peers away from a server whose streams are not the site's yet.
	privateAddress    = "127.0.0.1:0"
	growthRetryDelay  = 200 * time.Millisecond // before a failed step is retried
	growthLogDelay    = 2 * time.Second        // before a wait is logged
	growthLogInterval = 15 * time.Second       // and between further log lines
)

// errDiffers means that a stream in the cluster differs from the single server's.
var errDiffers = errors.New("it differs from the single node's stream")

// GrowthDeps are the functions that a growth needs from the packages above this one.
type GrowthDeps struct {
	// StartAlone starts a single server as an ordinary start does, which repairs the effects of a crash.
	StartAlone func(context.Context, Config) (*Server, error)
	// Connect returns a Replicator for a server.
	Connect func(*Server) (Replicator, error)
}

// Replicator raises a stream to [Replicas] replicas, on any servers. It does not wait until they have caught up.
type Replicator interface {
	Replicate(ctx context.Context, stream string) error
	Close()
}

// grower takes a store through the stages.
type grower struct {
	growth
	cfg     Config
	deps    GrowthDeps
	cluster *localClient // nil while no clustered server runs
}

// Grow prepares a NATS store for [Start] with cfg. If the store belongs to a single server and cfg has a cluster, Grow
// converts the store's streams into replicated streams of that cluster, which is called a growth. It waits for the
// other nodes until ctx ends. An interrupted growth is resumed, or is aborted if cfg has no cluster. Any other store is
// left alone. No server may be running on the folder.
func Grow(ctx context.Context, cfg Config, deps GrowthDeps) error {
	state, err := readGrowth(cfg.Dir)
	if err != nil {
		return err
	}
	if cfg, err = cfg.withEra(); err != nil {
		return err
	}
	cfg.Listen = privateAddress
	g := &grower{growth: state, cfg: cfg, deps: deps}
	defer g.stop()

	switch {
	case g.Stage == stageRaised: // the growth is complete but for its cleanup
		return removeSingleStore(cfg.Dir)
	case cfg.Cluster == nil && g.Stage == stageSingle: // a single server stays one
		return nil
	case cfg.Cluster == nil:
		return g.abort(ctx)
	case g.Stage == stageSingle: // a growth begins only if the folder has a single server's streams
		if single, err := hasSingleStore(cfg.Dir); err != nil || !single {
			return err
		}
	case g.Stage != stageReverting && g.Node != cfg.Name:
		return fault.New(fault.Usage, "%s began to grow into a cluster as node %q: go on with --node %s", cfg.Dir, g.Node, g.Node)
	}
	if cfg.Sync != SyncAlways {
		return fault.New(fault.Usage, "the streams in %s grow into a cluster only with --durability quorum", cfg.Dir)
	}
	return g.run(ctx)
}

// run takes the remaining steps that convert a single server's streams into replicated streams, and stores the stage
// reached after each step. If a stream in the cluster turns out to differ from the original, run goes back and places
// the streams again, up to growthTries attempts in all. At the end it removes the single server's old store.
func (g *grower) run(ctx context.Context) error {
	for tries := 1; g.Stage != stageRaised; {
		step := growthSteps()[g.Stage]
		err := step.do(g, ctx)
		if errors.Is(err, errDiffers) && tries < growthTries {
			g.cfg.Log.Warn("adopting the single node's streams again", "error", err)
			tries++
			step.next = stageListed
			err = nil
		}
		if err == nil {
			err = g.recordStage(step.next)
		}
		if err != nil {
			return fmt.Errorf("grow into a cluster: %w; "+
				"without the --cluster flags and --durability quorum this node runs alone as before", err)
		}
		g.cfg.Log.Info("growing into a cluster", "stage", g.Stage, "streams", len(g.Streams))
	}
	return removeSingleStore(g.cfg.Dir)
}

func (g *grower) recordStage(s stage) error {
	g.Stage = s
	return g.write(g.cfg)
}

// abort gives up the conversion into a cluster, and puts the single server's store back. It stores that decision first,
// so that the next start completes the abort after a crash.
func (g *grower) abort(ctx context.Context) error {
	if err := g.recordStage(stageReverting); err != nil {
		return err
	}
	if err := g.revert(ctx); err != nil {
		return err
	}
	g.cfg.Log.Warn("the growth into a cluster is given up, and this node runs alone with all that it had: empty the data folders of the new nodes before another try")
	return g.recordStage(stageSingle)
}

func (g *grower) revert(context.Context) error { return restoreSingleStore(g.cfg) }

// list is the first step of converting a single server into a cluster. It waits until the other nodes are present and
// empty. It then runs the server alone once more, to record the configuration and a fingerprint of each stream for
// later checks, and syncs the store.
func (g *grower) list(ctx context.Context) error {
	if err := awaitEmptyNodes(ctx, g.cfg); err != nil {
		return err
	}
	alone := g.cfg
	alone.Cluster = nil
	alone.Sync = SyncFiles
	s, err := g.deps.StartAlone(ctx, alone)
	if err != nil {
		return err
	}
	l, err := connectLocal(s)
	if err == nil {
		g.Streams, err = l.inventory(ctx)
	}
	s.Stop()
	if err != nil {
		return err
	}

	g.Node = g.cfg.Name
	g.ID = rand.Text()
	return g.cfg.store().SyncTree(jsfile.StoreFolder(g.cfg.Dir))
}

// place moves the single server's store away, joins the cluster, and has the cluster create each stream empty, with one
// replica on this server. The cluster then knows the streams, so it will not delete their files when the next step puts
// them in place.
func (g *grower) place(ctx context.Context) error {
	if err := moveSingleStore(g.cfg); err != nil {
		return err
	}
	if err := g.join(ctx); err != nil {
		return err
	}
	return g.eachStream(ctx, "placing the streams on this node", g.cluster.place)
}

// adopt gives the empty streams that the cluster has created on this server their real contents. It stops the server,
// replaces the streams' files with those of the former single server, rejoins the cluster, and checks the streams
// against the recorded fingerprints.
func (g *grower) adopt(ctx context.Context) error {
	g.stop()
	if err := linkStreams(g.cfg, g.Streams); err != nil {
		return err
	}
	if err := g.join(ctx); err != nil {
		return err
	}
	return g.eachStream(ctx, "checking the adopted streams", g.cluster.check)
}

// raise is the last step of converting a single server into a cluster. It replicates each stream to three servers,
// checks the streams against the recorded fingerprints once more, and waits until all three servers have synced them.
func (g *grower) raise(ctx context.Context) error {
	if err := g.join(ctx); err != nil {
		return err
	}
	if err := g.replicate(ctx); err != nil {
		return err
	}
	if err := g.eachStream(ctx, "copying the streams to the other nodes", g.cluster.caughtUp); err != nil {
		return err
	}
	if err := g.eachStream(ctx, "checking the replicated streams", g.cluster.check); err != nil {
		return err
	}
	return retryLogged(ctx, g.cfg, "waiting until three nodes have synced each stream", func() error {
		return g.cluster.checkSynced(ctx, g.Streams)
	})
}

// replicate asks the cluster for [Replicas] replicas of each stream. It first checks that the stream's leader holds the
// same range and number of messages as the single server did.
func (g *grower) replicate(ctx context.Context) error {
	r, err := g.deps.Connect(g.cluster.server)
	if err != nil {
		return err
	}
	defer r.Close()
	const what = "raising the streams to three replicas, which needs three nodes"
	return g.eachStream(ctx, what, func(ctx context.Context, a adoptedStream) error {
		if _, err := g.cluster.fromLeader(ctx, a); err != nil {
			return err
		}
		if err := r.Replicate(ctx, a.Config.Name); err != nil {
			return prose.Errorf("%s", err) // drop the fault code, so that it is retried until the nodes are back
		}
		return nil
	})
}

// join starts this node's server as part of the cluster, unless it already runs. It then reserves the cluster, so that
// no other node brings a single server's streams into it at the same time.
func (g *grower) join(ctx context.Context) error {
	if g.cluster != nil {
		return nil
	}
	s, err := runRouted(ctx, g.cfg)
	if err != nil {
		return err
	}
	if g.cluster, err = connectLocal(s); err == nil {
		err = g.cluster.serveOffers(func() offer { return offersSite })
	}
	if err != nil {
		s.Stop()
		return err
	}
	return retryLogged(ctx, g.cfg, "waiting for the other nodes to elect a leader", func() error {
		return g.cluster.reserveCluster(ctx, g.ID)
	})
}

// runRouted starts a server that connects to the cluster's other nodes. Unlike a full [Member], it does not mark its
// folder as clustered, so the node can still go back to running alone.
func runRouted(ctx context.Context, cfg Config) (*Server, error) {
	if err := awaitAddress(ctx, cfg.Cluster.Listen, "the cluster's other nodes"); err != nil {
		return nil, err
	}
	return run(ctx, cfg)
}

func (g *grower) stop() {
	if g.cluster != nil {
		g.cluster.server.Stop()
		g.cluster = nil
	}
}

// retryLogged repeats try until it succeeds or ctx ends, because a step fails for as long as nodes are down or electing
// a leader. While it waits, it periodically logs the text what, together with the latest error. A [fault.Error] and
// errDiffers are permanent failures, and are returned at once.
func retryLogged(ctx context.Context, cfg Config, what string, try func() error) error {
	for nextLog := time.Now().Add(growthLogDelay); ; {
		err := try()
		var permanent *fault.Error
		if err == nil || errors.Is(err, errDiffers) || errors.As(err, &permanent) {
			return err
		}
		if ctx.Err() == nil && time.Now().After(nextLog) {
			cfg.Log.Info(what, "detail", err) //nolint:sloglint // each caller gives a literal
			nextLog = time.Now().Add(growthLogInterval)
		}
		if !wait.Sleep(ctx, growthRetryDelay) {
			return ctx.Err()
		}
	}
}

// checkStartable returns an error if a server with cfg would damage the store, or open only a part of it. Examples are
// a cluster's store without cluster flags, a single server's store with cluster flags, and a store whose growth (its
// conversion from a single server to a cluster) is unfinished. checkStartable has the side effects of
// [jsfile.Store.Check] and [jsfile.Store.RepairConfigs], and marks the store as clustered if its growth is complete.
func checkStartable(cfg Config) error {
	if cfg.Cluster == nil { // a cluster's server checks its store in [newVoter] instead
		if err := cfg.store().Check(); err != nil {
			return err
		}
		if err := cfg.store().RepairConfigs[server.FileStreamInfo](cfg.withRings().rings.LastCreated); err != nil {
			return err
		}
	}
	g, err := readGrowth(cfg.Dir)
	switch {
	case err != nil:
		return err
	case g.Stage == stageRaised:
		if err := markClustered(cfg); err != nil {
			return err
		}
	case g.Stage != stageSingle:
		return fault.New(fault.NotReady,
			"%s is growing into a cluster: `tidemark serve` goes on with that, or goes back without the --cluster flags", cfg.Dir)
	}

	if cfg.Cluster == nil {
		return refuseClustered(cfg.Dir)
	}
	single, err := hasSingleStore(cfg.Dir)
	if single {
		return fault.New(fault.NotReady,
			"%s holds the streams of a single node, which a clustered server would delete: they have to grow into the cluster first",
			cfg.Dir)
	}
	return err
}

const (
	growthFile   = "growth.json" // in Config.Dir
	singleFolder = "single"      // in Config.Dir: the single server's store during a growth, laid out like Config.Dir
)

// growth is the stored state of a growth in progress.
type growth struct {
	Stage   stage           `json:"stage"`
	ID      string          `json:"id"`   // distinguishes it from other growths in the cluster
	Node    string          `json:"node"` // on which the streams are placed
	Streams []adoptedStream `json:"streams"`
}

// readGrowth returns the stored progress of a growth, the conversion of a single server's store into a cluster's. It
// returns the zero value if no growth is in progress. If the progress file is missing although the single server's
// store has been moved away for a growth, it returns an error.
func readGrowth(dir string) (growth, error) {
	var g growth
	name := filepath.Join(dir, growthFile)
	text, err := os.ReadFile(name)
	if errors.Is(err, fs.ErrNotExist) {
		var moved bool
		if moved, err = vfs.OS().Exists(jsfile.StoreFolder(singleStoreDir(dir))); err == nil && !moved {
			return g, nil
		}
	}
	if err != nil {
		return g, fmt.Errorf("read how far the growth into a cluster has come: %w", err)
	}

	err = json.Unmarshal(text, &g)
	_, hasStep := growthSteps()[g.Stage]
	validStage := g.Stage == stageRaised || (hasStep && g.Stage != stageSingle) // stageSingle is stored by removing the file
	if err != nil || !validStage {
		return g, fault.New(fault.Corrupt, "%s does not say how far the growth into a cluster has come: remove it; "+
			"if there is %s, that is the single node's whole store: move it to the place of %s",
			name, jsfile.StoreFolder(singleStoreDir(dir)), jsfile.StoreFolder(dir))
	}
	return g, nil
}

// write durably stores the progress of the conversion into a cluster; a crash leaves either the old or the new state.
// stageSingle means that no conversion is in progress, and is stored by removing the file.
func (g growth) write(cfg Config) error {
	if g.Stage == stageSingle {
		return errors.Join(os.RemoveAll(filepath.Join(cfg.Dir, growthFile)), cfg.store().Sync(cfg.Dir))
	}
	return writeRecord(cfg, growthFile, g)
}

func singleStoreDir(dir string) string { return filepath.Join(dir, singleFolder) }

// hasSingleStore reports whether a folder holds streams that belong to no cluster.
func hasSingleStore(dir string) (bool, error) {
	if clustered, err := Clustered(dir); clustered || err != nil {
		return false, err
	}
	names, err := jsfile.StoredStreams(dir)
	return len(names) > 0, err
}

// moveSingleStore moves the single server's store to where the clustered server does not open it, unless it is there.
func moveSingleStore(cfg Config) error {
	moved := singleStoreDir(cfg.Dir)
	if there, err := vfs.OS().Exists(jsfile.StoreFolder(moved)); err != nil || there {
		return err
	}
	if err := errors.Join(os.MkdirAll(moved, 0o700), cfg.store().Sync(cfg.Dir)); err != nil {
		return err
	}
	return move(cfg, jsfile.StoreFolder(cfg.Dir), jsfile.StoreFolder(moved))
}

// restoreSingleStore undoes an unfinished conversion into a cluster. If the single server's store was moved away, it
// deletes the clustered server's store and moves the original back.
func restoreSingleStore(cfg Config) error {
	moved := jsfile.StoreFolder(singleStoreDir(cfg.Dir))
	there, err := vfs.OS().Exists(moved)
	if err != nil {
		return err
	}
	if there {
		if err := os.RemoveAll(jsfile.StoreFolder(cfg.Dir)); err != nil {
			return err
		}
		if err := move(cfg, moved, jsfile.StoreFolder(cfg.Dir)); err != nil {
			return err
		}
	}
	return removeSingleStore(cfg.Dir)
}

func removeSingleStore(dir string) error { return os.RemoveAll(singleStoreDir(dir)) }

// linkStreams replaces the files of the given streams in the clustered server's store with those of the former single
// server, and syncs them. The clustered server must not be running.
func linkStreams(cfg Config, streams []adoptedStream) error {
	for _, s := range streams {
		name := s.Config.Name
		from := jsfile.StreamFolder(singleStoreDir(cfg.Dir), name)
		to := jsfile.StreamFolder(cfg.Dir, name)
		if err := os.RemoveAll(to); err != nil {
			return err
		}
		if err := jsfile.LinkStream(from, to); err != nil {
			return fmt.Errorf("link the files of stream %s: %w", name, err)
		}
	}
	return cfg.store().SyncTree(jsfile.StreamsFolder(cfg.Dir))
}
