package host

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/vfs"
	"tidemark/internal/cluster/agent"
	"tidemark/internal/cluster/eventlog"
	"tidemark/internal/cluster/site"
	"tidemark/internal/host/followers"
	"tidemark/internal/host/repair"
	"tidemark/internal/job"
	"tidemark/internal/mirror/feed"
	"tidemark/internal/mirror/link"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/status/overview"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
)

// Service is the common part of the services that host directories.
type Service struct {
	bus.Resources // the disk space and memory of the process

	Name      string // the service's name in the list of instances
	Bus       *bus.Bus
	Node      site.Node
	Log       *slog.Logger
	FS        vfs.FS // contains the node's copies
	Followers *followers.Tracker
	Events    *eventlog.Outbox
	Feeds     *feed.Server
	Links     *link.Links   // to peers
	Load      *job.Load     // of the whole process
	Parcels   *atomic.Int32 // how many the service is receiving
	// Requests serves the requests about the directories.
	Requests *rpc.Mux
	// Durability is that of the journals: "sync", "quorum" or "relaxed".
	Durability string
	// Statuses describes the hosted directories, from local state only.
	Statuses func() []api.ReportedStatus
	// Needed returns why an old copy must stay, or nil if it may be deleted. The field is nil in a service without old
	// copies.
	Needed func(ctx context.Context, r api.OldCopyRequest) error
	// OwnerOf returns the node that has the owner's seat of a directory. It is nil in a service without standbys.
	OwnerOf func(events.DirectoryID) string
	// Measure finds what takes the space in the node's data folder. It must be set before [Service.Run].
	Measure func(context.Context, api.UsageRequest) (*api.Usage, error)
	// Tasks run, Handlers are served, and Reports add to the service's report, for as long as it runs. The service and its
	// features append to them before [Service.Run].
	Tasks    []func(context.Context)
	Handlers []rpc.Handler
	Reports  []func(*api.Report)
	// Ended receives the incarnation whose fencing token was found revoked. It has a buffer of one, and may be nil.
	Ended chan string

	permissions *repair.Permissions
	open        *openCopies
	files       *fileWatch
	checkpoints applier.Group
}

// NewService returns the common part of a service that hosts nothing yet.
func NewService(name string, b *bus.Bus, node site.Node, fsys vfs.FS, log *slog.Logger) *Service {
	s := &Service{
		Resources: b.Resources(), Name: name, Bus: b, Node: node, Log: log, FS: fsys,
		Followers:   followers.NewTracker(node),
		Events:      eventlog.NewOutbox(b, log),
		Feeds:       feed.NewServer(b.Conn(), log),
		Ended:       make(chan string, 1),
		Requests:    rpc.NewMux(b.Conn(), log),
		Load:        &job.Load{},
		Parcels:     new(atomic.Int32),
		open:        &openCopies{byFolder: map[string]CopyInfo{}},
		permissions: repair.WatchPermissions(b.Conn(), log),
		files:       &fileWatch{stores: map[events.DirectoryID][]*watchedStore{}},
		checkpoints: make(applier.Group),
	}
	s.Feeds.Admissions = &s.Followers.Admissions
	s.Feeds.Memory = s.Memory
	return s
}

// Run runs the service until ctx ends: it delivers policy's requests to acquire and release directories to h, runs
// s.Tasks and serves s.Handlers. It calls ready and delivers requests only after the records of all followers are
// loaded, so that no entry that a follower needs can be trimmed.
func (s Service) Run(ctx context.Context, h agent.Host, ready func()) error {
	group, inner := errgroup.WithContext(ctx)
	group.Go(func() error { return s.Followers.Follow(inner, s.Bus) })
	for _, task := range s.Tasks {
		group.Go(func() error {
			task(inner)
			return nil
		})
	}
	go s.files.run(inner) // outside the group, because a hung disk can block it

	group.Go(func() error {
		if err := s.Followers.AwaitLoaded(inner); err != nil {
			return err
		}
		reports := append(s.Reports, s.reportDisk, s.reportNATS, s.reportDiverged, s.reportAdmission)
		report := Reporting(s.Node.Name, s.Name, s.Statuses, s.answerQuestion, reports...)
		handlers := append(s.Handlers, report, api.JournalDiscard.Handle(s.discardJournal))
		stop, err := rpc.Serve(inner, s.Bus.Conn(), s.Log, handlers...)
		if err != nil {
			return fmt.Errorf("serve reports: %w", err)
		}
		defer stop()
		ready()
		return agent.Run(inner, s.Bus, s.Node, s.Name, h, s.Log)
	})
	if err := group.Wait(); err != nil && ctx.Err() == nil {
		return fmt.Errorf("%s: %w", s.Name, err)
	}
	return nil
}

func (s Service) reportAdmission(r *api.Report) {
	if s.Node.AdmitsQemu != nil && s.Node.AdmitsQemu() {
		r.AdmitQemu = append(r.AdmitQemu, "node "+s.Node.Name)
	}
}

// Reporting returns the handler that reports the statuses of a service's directories: of all directories or, if the
// request says so, only of those that are unhealthy or have jobs. The clones of a plan's drill are left out. Each
// function in more adds to the report. A request about an old copy or about disk usage is passed to answer instead,
// unless answer is nil.
func Reporting(node, service string, statuses func() []api.ReportedStatus,
	answer func(context.Context, api.ReportRequest) (api.Report, error), more ...func(*api.Report),
) rpc.Handler {
	var growth journalGrowth
	return api.HostReport.At(node, service).Handle(func(ctx context.Context, r api.ReportRequest) (api.Report, error) {
		if answer != nil && (r.OldCopy != nil || r.Usage != nil) {
			return answer(ctx, r)
		}

		all := slices.DeleteFunc(statuses(), func(d api.ReportedStatus) bool { return d.DrillPlan != "" })
		out := api.Report{Node: node, Service: service, Held: len(all), Directories: all, Protection: overview.ProtectionOf(all, time.Now())}
		for _, d := range all {
			if d.Ended == nil { // an ended replica never catches up, so its age would hide the lag of all others
				out.WorstLag = max(out.WorstLag, overview.WorstLag(d.Lag, d.Replicas).Seconds)
			}
		}
		out.Hypervisors = overview.HypervisorsOf(all)
		out.AdmitQemu = overview.GatewaysAdmittingQemu(all)
		out.Unchecked = overview.UncheckedOf(all)
		logged := growth.observe(all)
		out.Logged = &logged
		for _, add := range more {
			add(&out)
		}
		if r.Unusual {
			isUsual := func(d api.ReportedStatus) bool { return len(d.Jobs) == 0 && overview.RowOfStatus(d).Healthy() }
			out.Directories = slices.DeleteFunc(all, isUsual)
		}
		return out, nil
	})
}

// reportNATS adds the faults that the process has found in its NATS servers and streams.
func (s Service) reportNATS(r *api.Report) { r.NATSFaults = s.Bus.Faults() }

// answerQuestion answers a report request that asks what takes the node's disk space, or whether an old copy is still
// needed. In the second case, out.Needed says why the copy must stay, and is empty if it may be deleted.
func (s Service) answerQuestion(ctx context.Context, r api.ReportRequest) (out api.Report, err error) {
	out.Node = s.Node.Name
	out.Service = s.Name
	if r.Usage != nil {
		out.Usage, err = s.Measure(ctx, *r.Usage)
		s.reportDisk(&out)
	} else if s.Needed != nil {
		if why := s.Needed(ctx, *r.OldCopy); why != nil {
			out.Needed = prose.Of(why)
		}
	}
	return out, err
}

// Replace replaces the node's copy with a resync's staging copy, if the resync has committed to it; see
// [store.Replace]. The host calls it before opening the copy.
func (s Service) Replace(id events.DirectoryID, name events.DirectoryName) error {
	done, err := store.Replace(s.FS, s.Node.ReplicaDir(id))
	if done {
		s.Log.Info("a resynced copy has taken the place of the old one", "directory", name.String())
	}
	return err
}

// Remove deletes this node's copy of a directory and its journal, if they exist.
func (s Service) Remove(ctx context.Context, id events.DirectoryID, name events.DirectoryName) error {
	if err := s.removeFiles(id, name); err != nil {
		return err
	}
	for _, stream := range []string{events.LocalStream(name, id), events.JournalStream(name, id)} {
		if err := s.Bus.RemoveLog(ctx, stream); err != nil {
			return fmt.Errorf("remove %s: %w", name, err)
		}
	}
	return s.removeKept(ctx, name, id)
}

// removeFiles deletes this node's copy of a directory, and leaves the journal alone.
func (s Service) removeFiles(id events.DirectoryID, name events.DirectoryName) error {
	folder := s.Node.ReplicaDir(id)
	// Refuse a copy of another directory. One that cannot be read is removed, because a damaged copy must be removable.
	if found, _, err := store.Peek(s.FS, folder); err == nil {
		if err := found.CheckDirectory(folder, id); err != nil {
			return fmt.Errorf("remove %s: %w", name, err)
		}
	}
	if err := store.Destroy(s.FS, folder); err != nil && !errors.Is(err, store.ErrNotFound) {
		return fmt.Errorf("remove %s: %w", name, err)
	}
	if err := store.DropAll(s.FS, folder); err != nil {
		return fmt.Errorf("remove %s: %w", name, err)
	}
	return nil
}

// Admit returns an error if a site may not follow the directories of a pool now.
func (s Service) Admit(pool, site string) error { return s.Followers.Admit(pool, site) }

// Disconnected reports whether a directory's journal no longer retains entries for a follower.
func (s Service) Disconnected(id events.DirectoryID, follower string) bool {
	for _, f := range s.Followers.Of(id) {
		if f.Client == follower {
			return f.State == events.ClientDisconnected
		}
	}
	return false
}

// Register calls [followers.Tracker.Register] with the service's bus.
func (s Service) Register(ctx context.Context, f events.PositionCommitted) error {
	return s.Followers.Register(ctx, s.Bus, f)
}

// Release only notifies followers that this process no longer hosts a directory, so that they find its new host. It
// closes nothing else.
func (s Service) Release(id events.DirectoryID, name events.DirectoryName) {
	s.Feeds.Release(events.JournalStream(name, id))
}

// reportDisk adds the node's disk to a report.
func (s Service) reportDisk(r *api.Report) {
	if l, known := s.Disks.Gauge().Level(); known {
		r.Disk = &api.Disk{
			TotalBytes: l.Total, FreeBytes: l.Free, ReserveBytes: l.Reserve, Growth: l.Rate,
			FullIn: l.FullIn.Seconds(), Observed: l.Observed.Seconds(), Sampled: l.Sampled.Seconds(),
		}
	}
}
