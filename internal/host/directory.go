package host

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/cluster/eventlog"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
	"tidemark/internal/stream/frontlog/ring"
)

// Directory is a directory that is assigned to this node, in any role. It outlives the openings of its [Copy].
type Directory struct {
	Service *Service
	ID      events.DirectoryID // at this site
	Name    events.DirectoryName
	Log     *slog.Logger
	Tenure  *FencingToken
	// Mark returns the mark for lifecycle events that are emitted without one. It may be nil.
	Mark func() events.Mark
	// Cancel stops the directory's [Runner]. [Directories.Start] sets it.
	Cancel context.CancelFunc
	// Drill is set for the clone of a replica.
	Drill bool
	// Wakeup is notified whenever the directory's background tasks may have work. See the package comment.
	Stir *wait.Signal

	seat  events.SeatID
	ended chan struct{}
	// abandoned is canceled, by abandon, when the service gives up a runner that has not ended. See
	// [Directories.StopWithin].
	abandoned context.Context //nolint:containedctx // a signal that functions can be hung on
	abandon   context.CancelFunc

	copyJobs sync.Mutex // ensures that only one of two concurrent callers ends an interrupted job
	reported reportedCondition
}

// NewDirectory returns the directory for an acquire request.
func NewDirectory(s *Service, r *events.AcquireRequested) *Directory {
	name := events.DirectoryName{Pool: r.Pool, Path: r.Path}
	abandoned, abandon := context.WithCancel(context.Background())
	return &Directory{
		Service: s, ID: r.Directory, Name: name, Log: s.Log.With("directory", name.String()),
		Tenure: s.FencingToken(r.Assignment), seat: r.Seat(), ended: make(chan struct{}), abandoned: abandoned, abandon: abandon,
		Drill: r.ClonedFrom != nil && r.ClonedFrom.Drill, Stir: s.Clients.positions.Stir(r.Directory),
	}
}

// Ended is closed when the directory's [Runner] has returned.
func (d *Directory) Ended() <-chan struct{} { return d.ended }

// Abandoned reports whether the [Runner] was abandoned. The node's next seat is then responsible for its files.
func (d *Directory) Left() bool { return d.abandoned.Err() != nil }

// AlsoWhenAbandoned wraps stop so that it runs once: when it is called, or when the [Runner] is abandoned.
func (d *Directory) AlsoWhenLeft(stop func()) func() {
	stop = sync.OnceFunc(stop)
	forget := context.AfterFunc(d.abandoned, stop)
	return func() {
		forget()
		stop()
	}
}

// Folder returns the folder of this node's copy.
func (d *Directory) Folder() string { return d.Service.Node.ReplicaDir(d.ID) }

// Stream describes this site's journal of the directory. A maxBytes of zero means no limit.
func (d *Directory) Stream(maxBytes int64) events.Stream {
	return events.Stream{
		Name:     events.JournalStream(d.Name, d.ID),
		Subjects: []string{events.JournalSubject(d.Service.Node.Site.Name, d.ID) + ".>"},
		MaxBytes: maxBytes,
	}
}

// Position returns the record with which this node's copy reports its commit position.
func (d *Directory) Position(role events.Role, committed events.Mark) events.PositionCommitted {
	return events.PositionCommitted{
		Directory: d.ID, Client: d.Service.Clients.Self(), Site: d.Service.Node.Site.UUID, Role: role,
		State: events.ClientConnected, Mark: committed, At: events.InstantOf(time.Now()),
	}
}

// Status returns the part of the directory's status that needs no open copy. See [Copy.Describe].
func (d *Directory) Status(role events.Role) api.Status {
	return api.Status{
		ID: d.ID, Name: d.Name.String(), Node: d.Service.Node.Name, Role: role, Durability: d.Service.Durability, Clients: []api.Client{},
	}
}

// Serve serves requests about the directory, at the subjects of its seat, until stop is called. All handlers must be
// served through it, so that an abandoned [Runner] does not reply in place of its successor.
func (d *Directory) Serve(ctx context.Context, handlers ...rpc.Handler) (stop func(), err error) {
	stop, err = d.Service.Requests.Serve(ctx, d.Log, d.Stir.Notify, api.AtSeat(d.seat, handlers)...)
	if err != nil {
		return nil, err
	}
	return d.AlsoWhenLeft(stop), nil
}

// ServeStatus serves the directory's status, in any state, until stop is called.
func (d *Directory) ServeStatus(ctx context.Context, status func(context.Context) (api.Status, error)) (stop func(), err error) {
	return d.Serve(ctx, rpc.On(api.HostSubject(d.ID, api.DirectoryStatus), func(ctx context.Context, _ api.Nothing) (api.Status, error) {
		return status(ctx)
	}))
}

// Emit emits a lifecycle event of the directory; see [eventlog.Outbox]. Nothing depends on its delivery.
func (d *Directory) Note(what events.Lifecycle, detail string) { d.NoteWith("", what, detail) }

// EmitAbout is Emit for an event about an image, a client of the journal, or another site.
func (d *Directory) NoteWith(with string, what events.Lifecycle, detail string) {
	var mark events.Mark
	if d.Mark != nil {
		mark = d.Mark()
	}
	d.NoteAt(with, what, mark, detail)
}

// EmitAt is EmitAbout with an explicit mark. stored is closed when the event is stored or dropped.
func (d *Directory) NoteAt(with string, what events.Lifecycle, mark events.Mark, detail string) (stored <-chan struct{}) {
	return d.Service.Notes.Note(d.event(with, what, mark, events.InstantOf(time.Now()), detail))
}

// EmitOnce is EmitAt for an event at a given time that may have been emitted before. See [eventlog.Outbox.NoteOnce].
func (d *Directory) NoteOnce(with string, what events.Lifecycle, mark events.Mark, at events.Instant, detail string) {
	d.Service.Notes.NoteOnce(d.event(with, what, mark, at, detail))
}

func (d *Directory) event(with string, what events.Lifecycle, mark events.Mark, at events.Instant, detail string) events.LifecycleNoted {
	return events.LifecycleNoted{
		Directory: d.ID, Pool: d.Name.Pool, Path: d.Name.Path, What: what, With: with, Mark: mark, Detail: detail,
		Node: d.Service.Node.Name, At: at,
	}
}

// EmitFenced logs and emits that another node may have taken over the directory.
func (d *Directory) NoteFenced(err error) {
	d.Log.Error("fenced", "error", err)
	d.Note(events.Fenced, err.Error())
}

// EmitFailed emits that the copy has failed, and a second event if its journal has lost entries.
func (d *Directory) NoteFailed(err error) {
	d.Note(events.Failed, err.Error())
	if errors.Is(err, applier.ErrLostTail) || errors.Is(err, bus.ErrRolledBack) || errors.Is(err, ring.ErrLost) {
		d.Note(events.LostTail, err.Error())
	}
}

// Ongoing reports whether an event was emitted at this site, perhaps by an earlier host, and has not been ended. It
// reports false if the log cannot be read.
func (d *Directory) Lasts(ctx context.Context, with string, what events.Lifecycle) bool {
	ongoing, err := eventlog.Lasts(ctx, d.Service.Bus, events.LifecycleNoted{Directory: d.ID, What: what, With: with})
	if err != nil && ctx.Err() == nil {
		d.Service.Log.Warn("cannot determine whether an event is ongoing", "what", string(what), "error", err)
	}
	return ongoing
}

// Damage returns the watch that reports damage to the directory's copy.
func (d *Directory) Damage() DamageWatch {
	return DamageWatch{Log: d.Log, Note: d.NoteWith, Stir: d.Stir}
}
