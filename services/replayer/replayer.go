package replayer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
	"tidemark/internal/cluster/site"
	"tidemark/internal/host"
	"tidemark/internal/mirror/link"
	"tidemark/internal/mirror/peers"
	"tidemark/internal/nbd"
	"tidemark/internal/proto/api"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
)

// Deps is what the service needs.
type Deps struct {
	Bus     *bus.Bus
	Node    site.Node
	Log     *slog.Logger
	Metrics prometheus.Registerer // may be nil
	Dialer  peers.Dialer          // how other sites are come in at
	// JournalBytesMax bounds each directory's journal at this site, in bytes; zero is
	// no bound.
	JournalBytesMax int64
	// Durability is shown in status.
	Durability string
	// FS holds the node's copies; nil is the operating system's.
	FS vfs.FS
	// Lost may be nil: there are none.
	Lost LostJournals
	// Timeouts are the time limits; the zero value is [DefaultTimeouts].
	Timeouts Timeouts
}

// Service is the replayer service of one node.
type Service struct {
	deps    Deps
	shared  *host.Service
	metrics *metrics
	links   *link.Links // to peers
	started chan struct{}

	followers host.Directories[*follower]
	keepers   host.Directories[*keeper]

	standby    standbyConfig
	departures departures
	configured *configured
	line       *line
	soft       *softMasters
}

// New returns a service that follows nothing until it runs.
func New(deps Deps) *Service {
	deps.Dialer.Home = deps.Bus
	deps.Timeouts = cmp.Or(deps.Timeouts, DefaultTimeouts())
	if deps.FS == nil {
		deps.FS = vfs.OS()
	}
	shared := host.NewService(events.ServiceReplayer, deps.Bus, deps.Node, deps.FS, deps.Log)
	shared.Durability = deps.Durability
	s := &Service{
		deps:    deps,
		shared:  shared,
		links:   link.New("tidemark replayer of "+deps.Node.Site.Name, deps.Dialer, deps.Log),
		started: make(chan struct{}),

		line: newLine(),
	}
	s.configured = newConfigured(s.line.forget)
	soft := newSoftMasters(softConfig{
		shared: shared, configured: s.configured, limit: deps.JournalBytesMax, background: &s.keepers,
		served: s.servedCopy, timeouts: &s.deps.Timeouts,
	})
	s.soft, s.standby = soft, standbyConfig{Links: s.links, Lanes: newLanes(), Soft: soft, Lost: deps.Lost}
	s.shared.Standings, s.shared.Needed, s.shared.SoftLogs = s.standings, s.needed, s.softLogs
	s.metrics = newMetrics(deps.Metrics, s)
	return s
}

// Fenced implements [agent.Fenceable].
func (s *Service) Fenced() <-chan string { return s.shared.Ended }

// AwaitClosed implements [agent.Closing].
func (s *Service) AwaitClosed() {
	s.followers.AwaitClosed()
	s.keepers.AwaitClosed()
}

// Ready is closed when the service can be told to acquire directories.
func (s *Service) Ready() <-chan struct{} { return s.started }

// Run serves until ctx ends. What was received is safe when it returns.
//
//	notifier ──acquire/release──> agent.Run ──> Acquire, Release
//	                                                   │ one goroutine each
//	POOLS ──> clients ──> source ──journal, objects──> follower.Run ──> journal here ──> tail
//	DIRECTORIES ──> settings ─────────────────────────────┘
func (s *Service) Run(ctx context.Context) error {
	group, inner := errgroup.WithContext(ctx)
	defer s.shared.Notes.Start(ctx)()
	defer s.links.Close()
	defer s.shared.Feeds.Close()
	defer s.followers.Begin(inner)()
	defer s.keepers.Begin(inner)()
	group.Go(func() error { return s.configured.follow(inner, s.deps.Bus) })
	group.Go(func() error { return s.tendVacated(inner) })
	group.Go(func() error { return s.line.follow(inner, s.deps.Bus, s.deps.Log) })
	group.Go(func() error {
		select {
		case <-s.configured.Loaded():
		case <-inner.Done():
			return nil
		}
		s.soft.resume(inner)
		return s.shared.Run(inner, s, func() { close(s.started) })
	})
	if err := group.Wait(); err != nil && ctx.Err() == nil {
		return fmt.Errorf("%s: %w", events.ServiceReplayer, err)
	}
	return nil
}

// Acquire implements [agent.Host]: the node follows a directory from now on. It
// returns when the node's own copy is open; the source may be out of reach.
func (s *Service) Acquire(ctx context.Context, r *events.AcquireRequested) (events.Mark, error) {
	if r.Copy {
		return s.acquireCopy(ctx, r)
	}
	if r.Role != events.Slave {
		return events.Mark{}, fault.New(fault.Usage, "the replayer service serves replicas, not the role %s", r.Role)
	}
	s.stopKeeper(r.Directory)
	s.endOutdated(r)
	f := s.followers.Start(r.Assignment, func() *follower { return s.newFollower(r) })
	f.slot.SetEpoch(r.Epoch)
	select {
	case <-f.Opened():
		return f.standing.marks().Applied, f.reportCondition(ctx)
	case <-f.dir.Ended():
		s.followers.Stop(f)
		return events.Mark{}, fmt.Errorf("directory %s: %w", f.dir.Name, f.standing.failure())
	case <-ctx.Done():
		return events.Mark{}, ctx.Err()
	}
}

// newFollower puts together the parts that live as long as a directory is held.
func (s *Service) newFollower(r *events.AcquireRequested) *follower {
	dir := s.directory(host.NewDirectory(s.shared, r))
	dir.asked = request{number: r.Resync, keep: r.KeepRefused, elsewhere: r.Elsewhere, history: r.History}
	return NewFollower(dir, r.Epoch, mirrorConfig{
		Links: s.links, Queue: s.line, Departures: &s.departures, Background: &s.followers, JournalBytesMax: s.deps.JournalBytesMax,
	})
}

// directory adds the service's settings and timeouts to dir.
func (s *Service) directory(dir *host.Directory) *directory {
	return &directory{Directory: dir, configured: s.configured, timeouts: &s.deps.Timeouts}
}

// endOutdated ends a follower that was not told of a resync which is asked for, or that was
// fenced.
func (s *Service) endOutdated(r *events.AcquireRequested) {
	f := s.followers.Get(r.Directory)
	if f == nil || f.dir.asked.number >= r.Resync && !f.dir.Tenure.Over() {
		return
	}
	s.followers.Stop(f)
}

// Release implements [agent.Host]: the node stops following. What the source has
// reported safe, or with KeepAll everything that was received, is safe in this site's
// journal when it returns; with Remove the copy and the journal are
// deleted and the source is told that it need not wait for this client any more. With KeepAll
// it fails if that was not so; asked again, it lets go with what the journal has. With
// Discard nothing is let go of: see discard.
func (s *Service) Release(ctx context.Context, r *events.ReleaseRequested) (events.Mark, bool, error) {
	name := events.DirectoryName{Pool: r.Pool, Path: r.Path}
	if r.Discard {
		return events.Mark{}, true, s.discard(ctx, r.Directory, name)
	}
	if r.Copy {
		mark, err := s.releaseCopy(ctx, r)
		return mark, true, err
	}
	defer s.shared.LetGo(r.Directory, name)
	f := s.followers.Get(r.Directory)
	var mark events.Mark
	if f != nil {
		f.SetKeepAll(r.KeepAll)
		s.stopFollower(f, r)
		mark = f.standing.marks().Logged
		if r.Remove {
			f.standing.jobs.endCopying(ctx, events.JobCancelled, errors.New("the replica was removed"))
		}
		f.finder.depart(ctx, r.Remove)
		if f.CloseErr() != nil && r.KeepAll {
			return mark, true, fmt.Errorf("directory %s: %w", f.dir.Name, f.CloseErr())
		}
	}
	if !r.Remove {
		return mark, true, nil
	}
	s.stopKeeper(r.Directory)
	return mark, true, s.shared.Remove(ctx, r.Directory, name)
}

// stopFollower ends a follower for a release. One that hangs is left behind, unless the release needs its files or all
// that it has received: its successor asks the source for whatever the site's journal lacks.
func (s *Service) stopFollower(f *follower, r *events.ReleaseRequested) {
	if r.KeepAll || r.Remove {
		s.followers.Stop(f)
		return
	}
	f.dir.Cancel()
	if own, stuck := f.awaitStuck(); stuck == nil {
		s.followers.Stop(f)
	} else if !s.followers.StopWithin(f, s.deps.Timeouts.Close) {
		applier.Monitor{Applier: own.Tail}.Abandon(stuck)
	}
}

// standings describes the directories that this node follows, and how they are to be followed.
func (s *Service) standings() []api.Standing {
	held := s.followers.All()
	all := make([]api.Standing, len(held))
	for i, f := range held {
		settings := f.dir.settings()
		all[i] = api.Standing{Status: f.standing.described(), Following: api.Following{
			Delay: settings.Delay.Seconds(), TargetRPO: settings.TargetRPO.Seconds(), Limit: settings.SyncRate,
			Paused: settings.Paused, AutoResync: settings.AutoResync, KeepRemoved: settings.KeepRemoved.Seconds(),
		}}
	}
	return all
}

// Exports returns the images of the directories that this node follows or has a copy of: read-only, but at a
// soft master.
func (s *Service) Exports() nbd.Exports { return host.Exports[host.Held]{Held: s.held} }
