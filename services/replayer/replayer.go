package replayer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/wait"
	"tidemark/internal/cluster/site"
	"tidemark/internal/feature/backup"
	"tidemark/internal/feature/scrub"
	"tidemark/internal/feature/usage"
	"tidemark/internal/host"
	"tidemark/internal/job"
	"tidemark/internal/loss"
	"tidemark/internal/mirror/bandwidth"
	"tidemark/internal/mirror/link"
	"tidemark/internal/mirror/peers"
	"tidemark/internal/nbd"
	"tidemark/internal/proto/api"
	"tidemark/internal/stream/bus"
	"tidemark/services/replayer/internal/config"
	"tidemark/services/replayer/internal/follow"
	"tidemark/services/replayer/internal/mirror"
	"tidemark/services/replayer/internal/retain"
	"tidemark/services/replayer/internal/softmaster"
	"tidemark/services/replayer/internal/standby"
	"tidemark/services/replayer/internal/syncqueue"
)

// Deps is what the service needs.
type Deps struct {
	Bus     *bus.Bus
	Node    site.Node
	Log     *slog.Logger
	Metrics prometheus.Registerer // may be nil
	Dialer  peers.Dialer          // connects to other sites
	// JournalBytesMax bounds each directory's journal at this site, in bytes; zero is
	// no bound.
	JournalBytesMax int64
	// Durability is shown in status.
	Durability string
	// FS holds the node's copies; nil is the operating system's.
	FS vfs.FS
	// Scrubs is shared by the services of a process, so that their scrubs take turns. It may be nil.
	Scrubs *scrub.Node
	// Load is shared too, so that their jobs yield to all guests. It may be nil.
	Load *job.Load
	// Bindings has what the NBD clients of the process have opened. It may be nil.
	Bindings *loss.Tracker
	// Repositories are the backup repositories of the process. It may be nil.
	Repositories *backup.Repositories
	// Lost gives access to the node's NATS replicas of journals that have lost messages. It is nil if there are none.
	Lost LostJournals
	// Timeouts are the time limits; the zero value means [DefaultTimeouts].
	Timeouts Timeouts
}

// Timeouts are the time limits of the service.
type Timeouts = config.Timeouts

// DefaultTimeouts returns the timeouts of production.
func DefaultTimeouts() Timeouts { return config.DefaultTimeouts() }

// LostJournals gives access to this node's NATS replicas of journals from before the site lost some of their messages.
type LostJournals = standby.LostJournals

// Service is the replayer service of one node.
type Service struct {
	deps    Deps
	shared  *host.Service
	links   *link.Links // to peers
	started chan struct{}

	followers host.Directories[*mirror.Follower]
	standbys  host.Directories[*standby.Standby]

	lanes       standby.Lanes
	departures  mirror.Departures
	directories *config.Directories
	queue       *syncqueue.Queue
	soft        *softmaster.Manager
	vaults      *retain.Manager
	scrubs      *scrub.Service
}

// New returns a service that follows nothing until it runs.
func New(deps Deps) *Service {
	deps.Dialer.Home = deps.Bus
	deps.Timeouts = cmp.Or(deps.Timeouts, DefaultTimeouts())
	if deps.FS == nil {
		deps.FS = vfs.OS()
	}
	shared := host.NewService(events.ServiceReplayer, deps.Bus, deps.Node, deps.FS, deps.Log)
	shared.Load = cmp.Or(deps.Load, shared.Load)
	shared.Durability = deps.Durability

	s := &Service{
		deps:    deps,
		shared:  shared,
		links:   link.New("tidemark replayer of "+deps.Node.Site.Name, deps.Dialer, deps.Log),
		started: make(chan struct{}),
		lanes:   standby.NewLanes(),
		queue:   syncqueue.New(),
	}
	s.links.Budget = shared.Memory.Budget()
	s.links.Caps = bandwidth.New(deps.Node.Name, shared.Followers.Peers.Bandwidths)
	s.directories = config.NewDirectories(s.queue.Forget)
	usage.AddTo(shared)
	deps.Repositories.AddTo(shared)
	s.scrubs = scrub.AddTo(shared, deps.Scrubs)
	s.vaults = retain.New(shared, s.directories)
	s.directories.OnSchedules = func() {
		for _, f := range s.followers.All() {
			f.Backups.Wake()
		}
	}
	s.soft = softmaster.New(softmaster.Config{
		Service: shared, Directories: s.directories, BytesMax: deps.JournalBytesMax, Background: &s.standbys,
		Served: s.servedCopy, Timeouts: &s.deps.Timeouts,
	})

	s.shared.Statuses = s.statuses
	s.shared.Needed = s.checkDiscard
	s.shared.OwnerOf = s.directories.Owner
	s.shared.Links = s.links
	s.shared.Handlers = append(s.shared.Handlers, s.vaults.Handlers()...)
	s.shared.Reports = append(s.shared.Reports, s.reportStandbys, func(r *api.Report) { r.SoftLogs = s.softLogs() })
	registerMetrics(deps.Metrics, s)
	return s
}

// Fenced implements [agent.Fenceable].
func (s *Service) Fenced() <-chan string { return s.shared.Ended }

// AwaitClosed implements [agent.Closing].
func (s *Service) AwaitClosed() {
	s.followers.AwaitClosed()
	s.standbys.AwaitClosed()
}

// Ready returns a channel that is closed once the service can acquire directories.
func (s *Service) Ready() <-chan struct{} { return s.started }

// Run serves until ctx ends. All stored messages are safe when it returns.
//
//	notifier ──acquire/release──> agent.Run ──> Acquire, Release
//	                                                     │ one goroutine each
//	POOLS ──> followers ──> source ──journal, objects──> Follower.Run ──> journal here ──> applier
//	DIRECTORIES ──> settings ───────────────────────────────┘
func (s *Service) Run(ctx context.Context) error {
	if err := s.vaults.Load(); err != nil {
		return fmt.Errorf("%s: %w", events.ServiceReplayer, err)
	}
	defer s.vaults.Close(ctx)
	group, inner := errgroup.WithContext(ctx)
	stopEvents := s.shared.Events.Start(ctx)
	defer stopEvents()
	defer s.links.Close()
	defer s.shared.Feeds.Close()
	endFollowers := s.followers.Begin(inner)
	defer endFollowers()
	endStandbys := s.standbys.Begin(inner)
	defer endStandbys()

	group.Go(func() error { return s.directories.Watch(inner, s.deps.Bus) })
	group.Go(func() error { return s.dismissLoop(inner) })
	group.Go(func() error { return s.links.Caps.Run(inner, s.deps.Bus.Conn(), &s.shared.Followers.Admissions) })
	group.Go(func() error { return s.queue.Watch(inner, s.deps.Bus, s.deps.Log) })
	group.Go(func() error {
		if !wait.Receive(inner, s.directories.Loaded()) {
			return nil
		}
		s.soft.Resume(inner)
		group.Go(func() error {
			s.vaults.Run(inner)
			return nil
		})
		return s.shared.Run(inner, s, func() { close(s.started) })
	})
	if err := group.Wait(); err != nil && ctx.Err() == nil {
		return fmt.Errorf("%s: %w", events.ServiceReplayer, err)
	}
	return nil
}

// Acquire implements [agent.Host]: it starts a follower, or a standby if r.Copy is set, and returns the applied mark.
// For a follower it returns when the node's copy is open, even if the source is unreachable.
func (s *Service) Acquire(ctx context.Context, r *events.AcquireRequested) (events.Mark, error) {
	if r.Copy {
		return s.acquireStandby(ctx, r)
	}
	if r.Role != events.Slave {
		return events.Mark{}, fault.New(fault.Usage, "the replayer service serves replicas, not the role %s", r.Role)
	}
	s.stopStandby(r.Directory)
	s.stopOutdated(r)
	f := s.followers.Start(r.Assignment, func() *mirror.Follower { return s.newFollower(r) })
	f.Slot.SetEpoch(r.Epoch)
	select {
	case <-f.Opened():
		return f.Status.Marks().Applied, f.ReportCondition(ctx)
	case <-f.Dir.Ended():
		s.followers.Stop(f)
		return events.Mark{}, prose.About(f.Dir.Name.String(), f.Status.Err())
	case <-ctx.Done():
		return events.Mark{}, ctx.Err()
	}
}

func (s *Service) newFollower(r *events.AcquireRequested) *mirror.Follower {
	dir := s.directory(host.NewDirectory(s.shared, r))
	dir.Resync = follow.ResyncRequest{Number: r.Resync, Keep: r.KeepRefused, HostedElsewhere: r.Elsewhere, History: r.History}
	return mirror.NewFollower(dir, r.Epoch, mirror.Config{
		Links: s.links, Queue: s.queue, Departures: &s.departures, Background: &s.followers, Vaults: s.vaults,
		Repositories: s.deps.Repositories, JournalBytesMax: s.deps.JournalBytesMax,
	})
}

// directory adds the service's settings, timeouts and scrubbers to dir.
func (s *Service) directory(dir *host.Directory) *follow.Directory {
	return &follow.Directory{Directory: dir, Config: s.directories, Timeouts: &s.deps.Timeouts, Scrubs: s.scrubs.NewDirectory(dir)}
}

// stopOutdated stops the directory's running follower if that follower cannot serve the request r: because r asks for a
// newer resync, because the directory was renamed, or because the follower was fenced.
func (s *Service) stopOutdated(r *events.AcquireRequested) {
	f := s.followers.Get(r.Directory)
	if f == nil {
		return
	}
	predates := f.Dir.Resync.Number < r.Resync || f.Dir.Name.Path != r.Path
	if predates || f.Dir.Token.Revoked() {
		s.followers.Stop(f)
	}
}

// Release implements [agent.Host]: the node stops following. When it returns, all messages that the source has reported
// safe are safe in this site's journal. The mark is the follower's logged mark, or zero if none was running. The second
// result, which reports that the directory is quiesced, is always true.
//
//   - With KeepAll all received messages must be safe. Otherwise Release fails, and a repeated request succeeds with
//     the messages that the journal has.
//   - With Remove the copy and the journal are deleted, and this follower is unregistered at the source.
//   - With Copy a standby is released instead; see releaseStandby.
//   - With Discard nothing is released; see discard.
func (s *Service) Release(ctx context.Context, r *events.ReleaseRequested) (events.Mark, bool, error) {
	name := events.DirectoryName{Pool: r.Pool, Path: r.Path}
	if r.Discard {
		return events.Mark{}, true, s.discard(ctx, r.Directory, name)
	}
	if r.Copy {
		mark, err := s.releaseStandby(ctx, r)
		return mark, true, err
	}

	defer s.shared.Release(r.Directory, name)
	f := s.followers.Get(r.Directory)
	var mark events.Mark
	if f != nil {
		f.SetKeepAll(r.KeepAll)
		s.stopFollower(f, r)
		mark = f.Status.Marks().Logged
		if r.Remove {
			f.Status.Jobs.EndCopying(ctx, events.JobCancelled, errors.New("the replica was removed"))
		}
		f.Selector.Depart(ctx, r.Remove)
		if f.CloseErr() != nil && r.KeepAll {
			return mark, true, prose.About(f.Dir.Name.String(), f.CloseErr())
		}
	}
	if !r.Remove {
		return mark, true, nil
	}
	s.stopStandby(r.Directory)
	return mark, true, s.shared.Remove(ctx, r.Directory, name)
}

// stopFollower stops a follower whose directory is being released. If the follower's disk hangs, stopFollower abandons
// the follower after a timeout. That is safe because the directory's next host fetches from the source whatever the
// site's journal lacks. With r.KeepAll (every received message must be stored) or r.Remove (the files are to be
// deleted), it waits without a limit instead.
func (s *Service) stopFollower(f *mirror.Follower, r *events.ReleaseRequested) {
	if r.KeepAll || r.Remove {
		s.followers.Stop(f)
		return
	}
	f.Dir.Cancel()
	own, stuck := f.AwaitStuck()
	if stuck == nil {
		s.followers.Stop(f)
		return
	}
	if !s.followers.StopWithin(f, s.deps.Timeouts.Close) {
		own.Applier.Abandon(stuck)
	}
}

// statuses returns the status and settings of the directories that this node follows.
func (s *Service) statuses() []api.ReportedStatus {
	followers := slices.DeleteFunc(s.followers.All(), func(f *mirror.Follower) bool { return f.Dir.Settings().Removed })
	all := make([]api.ReportedStatus, len(followers))
	for i, f := range followers {
		settings := f.Dir.Settings()
		all[i] = api.ReportedStatus{Status: f.Status.Describe(), Following: api.Following{
			Delay: settings.Delay.Seconds(), TargetRPO: settings.TargetRPO.Seconds(), Limit: settings.SyncRate,
			Paused: settings.Paused, AutoResync: settings.AutoResync, KeepRemoved: settings.KeepRemoved.Seconds(),
			Retain: max(settings.Retain, 0).Seconds(),
		}}
		all[i].Mismatches = f.Dir.Scrubs.Known.Verification().Mismatches // also while the copy is closed
	}
	return all
}

// Exports returns the images of this node's followers and standbys. They are read-only, except at a soft master.
func (s *Service) Exports() nbd.Exports {
	return host.Exports[host.Hosted]{Hosted: s.exported, Bindings: s.deps.Bindings}
}
