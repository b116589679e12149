package journal

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/quantity"
	"tidemark/internal/base/vfs"
	"tidemark/internal/base/wait"
	"tidemark/internal/cluster/lease"
	"tidemark/internal/cluster/site"
	"tidemark/internal/feature/backup"
	"tidemark/internal/feature/scrub"
	"tidemark/internal/freezer"
	"tidemark/internal/host"
	"tidemark/internal/host/followers"
	"tidemark/internal/job"
	"tidemark/internal/loss"
	"tidemark/internal/mirror/link"
	"tidemark/internal/mirror/peers"
	"tidemark/internal/proto/api"
	"tidemark/internal/stream/bus"
	"tidemark/internal/stream/frontlog"
	"tidemark/internal/stream/frontlog/ring"
	"tidemark/services/journal/internal/attach"
	"tidemark/services/journal/internal/syncmirror"
	"tidemark/services/journal/internal/writer"
)

// Deps is what the service needs.
type Deps struct {
	Bus     *bus.Bus
	Node    site.Node
	Log     *slog.Logger
	Metrics prometheus.Registerer // may be nil
	Dialer  peers.Dialer          // connects to other sites
	// JournalBytesMax limits each directory's journal, in bytes; zero is no limit.
	JournalBytesMax int64
	// Lag bounds how far a follower may lag before the journal stops waiting for it.
	Lag LagLimits
	// Durability is shown in status: "sync", "quorum" or "relaxed".
	Durability string
	// FS stores the node's copies; nil is the operating system's.
	FS vfs.FS
	// Scrubs is shared by the services of a process, so that their scrubs take turns. It may be nil.
	Scrubs *scrub.Node
	// Load is shared too, so that their jobs yield to all guests. It may be nil.
	Load *job.Load
	// Bindings has what the NBD clients of the process have opened. It may be nil.
	Bindings *loss.Tracker
	// Repositories are the backup repositories of the process. It may be nil.
	Repositories *backup.Repositories
	// Freezer freezes the users of images on this host, for the node's own NBD clients. It may be nil.
	Freezer freezer.Func
	// Settings configures group commit; the zero value is [DefaultSettings].
	Settings Settings
	// Servers lets reads continue while all other NATS servers are down; nil if this process embeds none.
	Servers lease.Servers
	// FrontLog selects what front logs are used for. Rings is their folder; nil if there can be none.
	FrontLog frontlog.Mode
	Rings    *ring.Folder
	// NATS is the URL of the node's NATS server. Clients that connect to it from this machine get a socket for their
	// requests. If it is empty, none do.
	NATS string
	// Boot identifies this boot of the machine. If it is empty, it is read from the system.
	Boot string
	// Timeouts are the time limits; the zero value is [DefaultTimeouts].
	Timeouts Timeouts

	now func() time.Time // the clock of schedules; nil is the system's
}

// Settings configures group commit, the size of entries, and checkpoints.
type Settings = writer.Settings

// DefaultSettings returns the settings that apply if [Deps] has none.
func DefaultSettings() Settings { return writer.DefaultSettings() }

// Service is the journal service of one node.
type Service struct {
	*environment
	started  chan struct{}
	expected expected
	// lease is that of the current incarnation; nil if the log is not replicated.
	lease atomic.Pointer[lease.Lease]

	directories host.Directories[*directory]
}

// environment is what all directories of a service share.
type environment struct {
	deps         Deps
	shared       *host.Service
	followers    *followers.Tracker
	fronts       *frontlog.Site
	overrides    *overrides // overrides deps for single directories
	stranded     stranded
	resumables   resumables
	scrubService *scrub.Service
	startQuery   startQuery
	presence     presence
	readyAt      time.Time // set before the first acquire
}

// New returns a service. It owns no directory until it runs.
func New(deps Deps) *Service {
	deps.Timeouts = cmp.Or(deps.Timeouts, DefaultTimeouts()).scaled(deps.Node.FailureTimeout)
	if deps.Settings == (Settings{}) {
		deps.Settings = DefaultSettings()
	}
	if deps.FS == nil {
		deps.FS = vfs.OS()
	}
	if deps.now == nil {
		deps.now = time.Now
	}
	if deps.Boot == "" {
		deps.Boot = attach.ThisBoot()
	}

	shared := host.NewService(events.ServiceJournal, deps.Bus, deps.Node, deps.FS, deps.Log)
	shared.Load = cmp.Or(deps.Load, shared.Load)
	shared.Durability = deps.Durability
	shared.Links = link.New("tidemark repair at "+deps.Node.Site.Name, deps.Dialer, deps.Log)

	s := &Service{started: make(chan struct{})}
	s.environment = &environment{
		deps: deps, shared: shared, followers: shared.Followers, overrides: newOverrides(),
		fronts:     frontlog.NewSite(deps.FrontLog, deps.Rings, shared.Space).Within(shared.Memory.Budget()),
		resumables: resumables{timeout: deps.Timeouts.Resume, context: s.directories.Context, owns: s.owns},
		presence:   presence{fs: deps.FS, file: filepath.Join(deps.Node.Data, presenceFile)},
		startQuery: startQuery{deps: deps, peers: shared.Followers.Peers, context: s.directories.Context},
	}
	s.addFeatures()
	s.shared.Statuses = s.statuses
	s.shared.Handlers = append(s.shared.Handlers, api.LocalAbandon.Handle(s.stranded.abandon))
	registerMetrics(deps.Metrics, s.directories.All, s.statuses)
	return s
}

// Fenced implements [agent.Fenceable].
func (s *Service) Fenced() <-chan string { return s.shared.Ended }

// AwaitClosed implements [agent.Closing].
func (s *Service) AwaitClosed() { s.directories.AwaitClosed() }

// Ready is closed when the service can acquire directories.
func (s *Service) Ready() <-chan struct{} { return s.started }

// Run serves until ctx ends. All acknowledged changes are safe when it returns.
//
//	notifier ──acquire/release──> agent.Run ──> Acquire, Release
//	                                                   │ one goroutine each
//	NBD ──> Exports ──> Session ──> Writer ──> log     directory.Run
//	                        └───── store <── applier <─┘
//	POSITIONS, POOLS ──> followers ──> which sites may follow, and what may be trimmed
//	DIRECTORIES ──> overrides ──> settings of single journals, their masters' quorum, and the schedules of trees
//	peers' directories and histories ──> splitBrainWatch ──> split brains in the status
func (s *Service) Run(ctx context.Context) error {
	stopEvents := s.shared.Events.Start(ctx)
	defer stopEvents()
	defer s.shared.Links.Close()
	defer s.shared.Feeds.Close()
	defer s.fronts.Stop()
	group, inner := errgroup.WithContext(ctx)
	endDirectories := s.directories.Begin(inner)
	defer endDirectories()

	s.presence.load(time.Now(), s.deps.Boot, hardwareClock())
	group.Go(func() error {
		// Record the node as present only once the service is ready. Until then, the time counts as an absence.
		if wait.Receive(inner, s.started) {
			s.presence.run(inner, s.deps.Log)
		}
		return nil
	})
	onReady := func() {
		s.readyAt = time.Now()
		close(s.started)
	}
	group.Go(func() error { return s.shared.Run(inner, s, onReady) })
	group.Go(func() error { return s.followSettings(inner) })
	peerWatch := &splitBrainWatch{
		deps: s.deps, followers: s.followers, directories: s.directories.All, conns: map[peers.Endpoint]*nats.Conn{},
	}
	group.Go(func() error { return peerWatch.run(inner) })
	return group.Wait()
}

// Acquire implements [agent.Host]: the node becomes the owner of a directory. It returns the mark of the owner's claim
// once the directory serves requests, or else the error of the first attempt to open the directory.
//
// After a failure, the directory is normally stopped. It keeps running if a reset of its journal would help and the
// request is not a promotion, so that an operator can request that reset. Policy releases such a directory before it
// assigns the directory to another node.
func (s *Service) Acquire(ctx context.Context, r *events.AcquireRequested) (events.Mark, error) {
	if r.Role != events.Master {
		return events.Mark{}, fault.New(fault.Usage, "the journal service serves primaries, not the role %s", r.Role)
	}
	s.endFenced(r.Directory)
	d := s.start(r)
	od, err := d.awaitReady(ctx, State.broken)
	if err == nil {
		return od.claim.Load().Mark, nil
	}
	// Stop the directory, unless it must keep running so that an operator can reset its journal.
	if !resettable(err) || r.Promote != "" {
		_ = s.stopOrHandOver(d) // the error of the opening is more useful
	}
	return events.Mark{}, d.wrap(err)
}

// start runs a directory, or returns the one that is already running.
func (s *Service) start(r *events.AcquireRequested) *directory {
	return s.directories.Start(r.Assignment, func() *directory { return newDirectory(s, r) })
}

// endFenced stops a fenced directory that is left from an earlier assignment.
func (s *Service) endFenced(id events.DirectoryID) {
	d := s.directories.Get(id)
	if d != nil && d.dir.Token.Revoked() {
		_ = s.stopOrHandOver(d) // its successor has not seen the unsafe changes either
	}
}

// stop stops a directory and waits for it. It returns an error if accepted changes could not be made safe.
func (s *Service) stop(d *directory) error {
	d.announceClosing()
	s.directories.Stop(d)
	return d.closeErr
}

// stopOrHandOver stops a directory. If another master can take over, it neither waits long nor fails.
func (s *Service) stopOrHandOver(d *directory) error {
	if !d.copies.severalMasters() {
		return s.stop(d)
	}
	s.handOver(d)
	return nil
}

// Release implements [agent.Host]: the node gives up a directory. Sessions are closed, and all acknowledged changes are
// made safe and applied, unless another master can take over (see [Service.handOver]). With Demote the journal records
// a demotion. With Remove the copy and the journal are deleted. Both also work if the directory is not running here.
//
// The mark is zero unless Demote is set. The boolean result reports that the directory is quiesced.
func (s *Service) Release(ctx context.Context, r *events.ReleaseRequested) (events.Mark, bool, error) {
	name := events.DirectoryName{Pool: r.Pool, Path: r.Path}
	defer s.shared.Release(r.Directory, name)
	d := s.directories.Get(r.Directory)
	switch {
	case d == nil:
	case r.Demote || r.Remove:
		endRecall := d.recallLeases(ctx)
		defer endRecall()
		_ = s.stop(d) // safe to ignore: a demotion or emptiness check replays the log, and a removal deletes it
	default:
		if err := s.stopOrHandOver(d); err != nil {
			return events.Mark{}, false, d.wrap(err)
		}
	}

	var mark events.Mark
	var err error
	if r.Demote {
		if mark, err = s.demote(ctx, r.Assignment, name, r.ClonedFrom); err != nil {
			return mark, false, err
		}
	}
	if r.Remove && r.IfEmpty {
		if err := s.checkEmpty(ctx, r.Directory, name, r.ClonedFrom); err != nil {
			return mark, false, err
		}
	}
	if r.Remove {
		return mark, true, s.shared.Remove(ctx, r.Directory, name)
	}
	return mark, true, nil
}

// demote appends the claim that ends this site's role as primary. The directory must not be running.
func (s *Service) demote(ctx context.Context, a events.Assignment, name events.DirectoryName, from *events.Source) (events.Mark, error) {
	d := newDirectory(s, &events.AcquireRequested{Assignment: a, Pool: name.Pool, Path: name.Path, ClonedFrom: from})
	mark, err := d.demote(ctx)
	if err != nil {
		return mark, fmt.Errorf("demote %s: %w", name, err)
	}
	syncmirror.EndAlarms(ctx, d.dir, d.setting)
	return mark, nil
}

// checkEmpty returns an error if a directory that this node has released contains images.
func (s *Service) checkEmpty(ctx context.Context, id events.DirectoryID, name events.DirectoryName, from *events.Source) error {
	d := newDirectory(s, &events.AcquireRequested{
		Directory: id, Pool: name.Pool, Path: name.Path, ClonedFrom: from,
	})
	images, err := d.countImages(ctx)
	switch {
	case err != nil:
		return fmt.Errorf("check whether %s is empty: %w", name, err)
	case images > 0:
		return fault.New(fault.Busy, "it holds %s first", quantity.Count(images, "image: remove it", "images: remove them"))
	}
	return nil
}

// statuses describes the directories that the node has acquired.
func (s *Service) statuses() []api.ReportedStatus {
	held := s.directories.All()
	all := make([]api.ReportedStatus, len(held))
	for i, d := range held {
		all[i].Status = d.localStatus()
	}
	return all
}

func (s *Service) owns(id events.DirectoryID) bool { return s.directories.Get(id) != nil }

// Servers implements [agent.Leasing].
func (s *Service) Servers() lease.Servers { return s.deps.Servers }

// Leased implements [agent.Leasing].
func (s *Service) Leased(l *lease.Lease) { s.lease.Store(l) }

// handOver stops a directory that another master can take over. It takes a bounded time and cannot fail, because all
// acknowledged changes are in the journal, whatever happens to this node's copy. If the directory does not stop in
// time, for example because its disk hangs, handOver ends the opening and abandons the copy.
func (s *Service) handOver(d *directory) {
	timeout := s.deps.Timeouts.Release
	if d.health.diagnosis().Cause != nil {
		timeout = s.deps.Timeouts.ReleaseFaulty
	}
	d.announceClosing()
	if s.directories.StopWithin(d, timeout) {
		if d.closeErr != nil {
			d.dir.Log.Warn("the copy here was not closed cleanly; the journal has all acknowledged changes", "error", d.closeErr)
		}
	} else if od := d.health.open.Load(); od != nil {
		od.end()
		od.Applier.Abandon(writer.ErrClosed)
	}
}

// Timeouts are the time limits of the service. Only tests set values other than [DefaultTimeouts].
//
// The struct tag marks the timeouts that expire in normal operation: they pace work, or end the wait for a lost reply.
type Timeouts struct {
	// Full is how long writes wait for space in a full journal or disk, so that no NBD request blocks forever.
	Full time.Duration
	// Append is how long a batch waits for a single server that does not answer. The next opening of the directory
	// finds out whether it was stored.
	Append time.Duration
	// Drain is how long a directory that closes may take to apply and commit its journal.
	Drain time.Duration
	// FrontClose is how long a directory that closes waits for its front log, which then finishes closing by itself.
	FrontClose time.Duration
	// Quorum is how long changes wait for a quorum: longer than a take-over, but shorter than the timeouts of a guest's
	// disk and of the command line.
	Quorum time.Duration
	// Release is how long a copy may take to close when another one can take its place.
	Release time.Duration
	// LagGrace is how long a follower, or a copy in the site, may lag by too many bytes. It is shorter than Full, and
	// longer than the interval between the commits of one that keeps up: a burst is no reason to disconnect it.
	LagGrace time.Duration
	// ReplicaSilence is how long a replica may be silent. It reports at least every 3 s, so it may miss once.
	ReplicaSilence time.Duration
	// SiteAway is how long a synchronous flush waits until the other site counts as away: longer than a follower takes
	// to notice a dead link and dial again.
	SiteAway time.Duration
	// CloneSilence is how long the host of a clone's source may report no progress while it builds the clone, or
	// fail to answer while a snapshot is copied from it.
	CloneSilence time.Duration
	// TrashRead bounds the read of a piece of a removed image from another directory.
	TrashRead time.Duration
	// Freeze is how long the hosts may take to freeze: less than a freezer waits before it thaws by itself. Thaw is how
	// long they may take to confirm.
	Freeze, Thaw time.Duration
	// ExportSilence is how long the snapshot of an `image export` stays without a word from that command.
	ExportSilence time.Duration

	// ClientAway is how long a client may be disconnected before it counts as away: longer than it needs to come back
	// after a restart of either end. It is also how long a second writer waits for a connected one, so that a guest can
	// move from one host to another.
	ClientAway time.Duration `expires:"normally"`
	// Election is how long a replicated log may be silent without having lost its quorum.
	Election time.Duration `expires:"normally"`
	// StaleLeader is how long a leader that was cut off may go on answering with an old end of the log.
	StaleLeader time.Duration `expires:"normally"`
	// ReleaseFaulty replaces Release for a copy that is known to be faulty.
	ReleaseFaulty time.Duration `expires:"normally"`
	// DiskCheck is the interval between checks of the owner's copy; see [health.watch].
	DiskCheck time.Duration `expires:"normally"`
	// Announce bounds a request to a replicated log that must delay nothing else.
	Announce time.Duration `expires:"normally"`
	// CloseNotice is how long a directory waits for its events to be published before it closes for its clients.
	CloseNotice time.Duration `expires:"normally"`
	// Acquire is how long the node expects an acquire after policy has mapped a directory to it.
	Acquire time.Duration `expires:"normally"`
	// Resume is how long sessions wait for their directory to come back after the node was presumed dead.
	Resume time.Duration `expires:"normally"`
	// Accept is how long a client may take to accept the connection that it was offered.
	Accept time.Duration `expires:"normally"`
	// PeerRequest bounds the requests to one peer about one pool, and how long a site that starts waits for its peers.
	PeerRequest time.Duration `expires:"normally"`
}

// DefaultTimeouts returns the timeouts of production.
func DefaultTimeouts() Timeouts {
	return Timeouts{
		Full:           30 * time.Second,
		Append:         30 * time.Second,
		Drain:          30 * time.Second,
		FrontClose:     10 * time.Second,
		Quorum:         15 * time.Second,
		Release:        10 * time.Second,
		LagGrace:       10 * time.Second,
		ReplicaSilence: 7 * time.Second,
		SiteAway:       4 * time.Second,
		CloneSilence:   30 * time.Second,
		TrashRead:      30 * time.Second,
		Freeze:         20 * time.Second,
		Thaw:           10 * time.Second,
		ExportSilence:  2 * time.Minute,
		ClientAway:     5 * time.Second,
		Election:       5 * time.Second,
		StaleLeader:    5 * time.Second,
		ReleaseFaulty:  time.Second,
		DiskCheck:      time.Second,
		Announce:       2 * time.Second,
		CloseNotice:    time.Second,
		Acquire:        10 * time.Second,
		Resume:         30 * time.Second,
		Accept:         2 * time.Second,
		PeerRequest:    5 * time.Second,
	}
}

// scaled lengthens the timeouts that must outlast an election.
func (t Timeouts) scaled(f events.FailureTimeout) Timeouts {
	t.Quorum = f.Scale(t.Quorum)
	t.Election = f.Scale(t.Election)
	t.StaleLeader = f.Scale(t.StaleLeader)
	t.Resume = f.Scale(t.Resume)
	return t
}
