package natsd

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
)

// A single server's store grows into a cluster by [Grow], and in no other way: a clustered server
// deletes the streams on its disk that the cluster does not know, and a stream that is made with
// three replicas at once may be led by an empty one, which empties the others. So the server joins
// without its streams, has each of them placed on itself, empty, and only then is given their files.
// No clock runs against that, and nobody is served before the end: up to then the store that was
// set aside is the whole truth, and a start without a cluster goes back to it.

// stage is how far a growth has come. It is stored after a step; each step can be done again.
type stage string

const (
	stageSingle    stage = ""          // no growth has begun
	stageListed    stage = "listed"    // the store is synced, and what it holds is noted
	stagePlaced    stage = "placed"    // it is aside; the cluster has its streams, with one replica here
	stageAdopted   stage = "adopted"   // they hold what was noted
	stageRaised    stage = "raised"    // on three servers: there is no way back
	stageReturning stage = "returning" // the growth is given up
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
		stageReturning: {(*grower).goBack, stageSingle},
	}
}

const (
	// growthTries is how often one start begins anew with streams that are not what was set aside.
	growthTries = 3
	// privateAddress keeps clients and peers from a server whose streams are not the site's yet.
	privateAddress = "127.0.0.1:0"
	growthRest     = 200 * time.Millisecond // before what has failed is tried again
	growthPatience = 2 * time.Second        // before a wait is spoken of
	growthReminder = 15 * time.Second       // and before it is spoken of again
)

// errDiffers says that a stream in the cluster is not what was set aside.
var errDiffers = errors.New("it is not what was set aside")

// GrowthMeans are what a growth needs of the packages that use this one.
type GrowthMeans struct {
	// StartAlone starts a single server as an ordinary start does, which mends what a crash has left.
	StartAlone func(context.Context, Config) (*Server, error)
	// Connect returns who knows how a replicated stream is made.
	Connect func(*Server) (Replicator, error)
}

// Replicator has [Replicas] servers keep a stream, wherever they are. It does not wait until they have it.
type Replicator interface {
	Replicate(ctx context.Context, stream string) error
	Close()
}

// grower takes a store through the stages.
type grower struct {
	growth
	cfg     Config
	means   GrowthMeans
	cluster *local // nil while no clustered server runs
}

// Grow makes a store fit for [Start] with cfg. A single server's store is brought into
// cfg.Cluster, for which it waits as long as ctx lasts; a growth that was cut short goes on, or
// is given up if cfg has no cluster. Any other store is left alone. No server may run on the folder.
func Grow(ctx context.Context, cfg Config, means GrowthMeans) error {
	state, err := readGrowth(cfg.Dir)
	if err != nil {
		return err
	}
	if cfg, err = cfg.withEra(); err != nil {
		return err
	}
	cfg.Listen = privateAddress
	g := &grower{growth: state, cfg: cfg, means: means}
	defer g.stop()
	switch {
	case g.Stage == stageRaised:
		return dropAside(cfg.Dir)
	case cfg.Cluster == nil && g.Stage == stageSingle:
		return nil
	case cfg.Cluster == nil:
		return g.giveUp(ctx)
	case g.Stage == stageSingle:
		if brings, err := singleStore(cfg.Dir); err != nil || !brings {
			return err
		}
	case g.Stage != stageReturning && g.Node != cfg.Name:
		return fault.New(fault.Usage, "%s began to grow into a cluster as node %q: go on with --node %s", cfg.Dir, g.Node, g.Node)
	}
	if cfg.Sync != SyncAlways {
		return fault.New(fault.Usage, "the streams in %s grow into a cluster only with --durability quorum", cfg.Dir)
	}
	return g.run(ctx)
}

func (g *grower) run(ctx context.Context) error {
	for tries := 1; g.Stage != stageRaised; {
		step := growthSteps()[g.Stage]
		err := step.do(g, ctx)
		if errors.Is(err, errDiffers) && tries < growthTries {
			g.cfg.Log.Warn("the streams are adopted anew from what was set aside", "error", err)
			tries, step.next, err = tries+1, stageListed, nil
		}
		if err == nil {
			err = g.reach(step.next)
		}
		if err != nil {
			return fmt.Errorf("grow into a cluster: %w; without the --cluster flags and --durability quorum this node runs alone as before", err)
		}
		g.cfg.Log.Info("growing into a cluster", "stage", g.Stage, "streams", len(g.Streams))
	}
	return dropAside(g.cfg.Dir)
}

func (g *grower) reach(s stage) error {
	g.Stage = s
	return g.write(g.cfg)
}

func (g *grower) giveUp(ctx context.Context) error {
	if err := g.reach(stageReturning); err != nil {
		return err
	}
	if err := g.goBack(ctx); err != nil {
		return err
	}
	g.cfg.Log.Warn("the growth into a cluster is given up, and this node runs alone with all that it had: empty the data folders of the new nodes before another try")
	return g.reach(stageSingle)
}

func (g *grower) goBack(context.Context) error { return bringBack(g.cfg) }

// list notes what the store holds, once the other nodes are known to be there and empty.
func (g *grower) list(ctx context.Context) error {
	if err := scout(ctx, g.cfg); err != nil {
		return err
	}
	alone := g.cfg
	alone.Cluster, alone.Sync = nil, SyncFiles
	s, err := g.means.StartAlone(ctx, alone)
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
	g.Node, g.ID = g.cfg.Name, rand.Text()
	return syncTree(storeFolder(g.cfg.Dir), g.cfg.fsync())
}

// place joins the cluster without the streams, and has it expect each of them here.
func (g *grower) place(ctx context.Context) error {
	if err := setAside(g.cfg); err != nil {
		return err
	}
	if err := g.join(ctx); err != nil {
		return err
	}
	return g.each(ctx, "placing the streams on this node", g.cluster.place)
}

// adopt gives the streams their files.
func (g *grower) adopt(ctx context.Context) error {
	g.stop()
	if err := linkStreams(g.cfg, g.Streams); err != nil {
		return err
	}
	if err := g.join(ctx); err != nil {
		return err
	}
	return g.each(ctx, "checking the adopted streams", g.cluster.check)
}

// raise has three servers hold each stream, synced, and checks once more what they serve.
func (g *grower) raise(ctx context.Context) error {
	if err := g.join(ctx); err != nil {
		return err
	}
	if err := g.replicate(ctx); err != nil {
		return err
	}
	if err := g.each(ctx, "copying the streams to the other nodes", g.cluster.current); err != nil {
		return err
	}
	if err := g.each(ctx, "checking the replicated streams", g.cluster.check); err != nil {
		return err
	}
	return persist(ctx, g.cfg, "waiting until three nodes have synced each stream", func() error { return g.cluster.secured(ctx, g.Streams) })
}

func (g *grower) replicate(ctx context.Context) error {
	r, err := g.means.Connect(g.cluster.server)
	if err != nil {
		return err
	}
	defer r.Close()
	return g.each(ctx, "raising the streams to three replicas, which needs three nodes", func(ctx context.Context, a adoptee) error {
		if _, err := g.cluster.led(ctx, a); err != nil {
			return err
		}
		if err := r.Replicate(ctx, a.Config.Name); err != nil {
			return errors.New(err.Error()) // whatever its code, it passes when the nodes are back
		}
		return nil
	})
}

// join has the clustered server run, in a cluster that is kept for this growth.
func (g *grower) join(ctx context.Context) error {
	if g.cluster != nil {
		return nil
	}
	s, err := runRouted(ctx, g.cfg)
	if err != nil {
		return err
	}
	if g.cluster, err = connectLocal(s); err == nil {
		err = g.cluster.answer(func() offer { return offersSite })
	}
	if err != nil {
		s.Stop()
		return err
	}
	return persist(ctx, g.cfg, "waiting for the other nodes to elect a leader", func() error { return g.cluster.claim(ctx, g.ID) })
}

// runRouted runs a clustered server that is no [Member] yet: it leaves no mark on the folder.
func runRouted(ctx context.Context, cfg Config) (*Server, error) {
	if err := awaitAddress(ctx, cfg.Cluster.Listen); err != nil {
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

// persist repeats what fails while nodes are away or elect, and says now and then what it waits for.
// A [fault.Error] and errDiffers end it: they would not pass.
func persist(ctx context.Context, cfg Config, what string, try func() error) error {
	for tell := time.Now().Add(growthPatience); ; {
		err := try()
		var lasting *fault.Error
		if err == nil || errors.Is(err, errDiffers) || errors.As(err, &lasting) {
			return err
		}
		if ctx.Err() == nil && time.Now().After(tell) {
			cfg.Log.Info(what, "detail", err) //nolint:sloglint // each caller gives a literal
			tell = time.Now().Add(growthReminder)
		}
		if !wait.Sleep(ctx, growthRest) {
			return ctx.Err()
		}
	}
}

// admit refuses a store that a server with cfg would harm, or take for less than it is.
func admit(cfg Config) error {
	if err := checkStore(cfg); err != nil {
		return err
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
		return fault.New(fault.NotReady, "%s is growing into a cluster: `tidemark serve` goes on with that, or goes back without the --cluster flags", cfg.Dir)
	}
	if cfg.Cluster == nil {
		return refuseClustered(cfg.Dir)
	}
	single, err := singleStore(cfg.Dir)
	if single {
		return fault.New(fault.NotReady, "%s holds the streams of a single node, which a clustered server would delete: they have to grow into the cluster first", cfg.Dir)
	}
	return err
}
