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

// Directory is a directory that this node was told to hold, in any role. It outlives the openings of
// its [Copy].
type Directory struct {
	Service *Service
	ID      events.DirectoryID // at this site
	Name    events.DirectoryName
	Log     *slog.Logger
	Tenure  *Tenure
	// Mark returns the mark of the turns that are noted without one. It may be nil: they have none.
	Mark func() events.Mark
	// Cancel tells the directory's [Runner] to end. [Directories.Start] sets it.
	Cancel context.CancelFunc
	// Drill is set for the clone of a replica.
	Drill bool
	// Stir is rung by whatever may give those who look after the directory something to do; see the package's comment.
	Stir *wait.Signal

	seat  events.SeatID
	ended chan struct{}
	// left ends, by leave, when the directory is held no more although it has not ended; see [Directories.StopWithin].
	left  context.Context //nolint:containedctx // a signal that functions can be hung on
	leave context.CancelFunc

	copyJobs sync.Mutex // so that only one of two who ask ends a job that was cut off
	reported reported
}

// NewDirectory returns the directory that a service is asked to acquire.
func NewDirectory(s *Service, r *events.AcquireRequested) *Directory {
	name := events.DirectoryName{Pool: r.Pool, Path: r.Path}
	left, leave := context.WithCancel(context.Background())
	return &Directory{
		Service: s, ID: r.Directory, Name: name, Log: s.Log.With("directory", name.String()),
		Tenure: s.Tenure(r.Assignment), seat: r.Seat(), ended: make(chan struct{}), left: left, leave: leave,
		Drill: r.ClonedFrom != nil && r.ClonedFrom.Drill, Stir: s.Clients.positions.Stir(r.Directory),
	}
}

// Ended is closed when the directory's [Runner] has returned.
func (d *Directory) Ended() <-chan struct{} { return d.ended }

// Left reports whether the [Runner] was left behind. The node's next seat speaks for its files then.
func (d *Directory) Left() bool { return d.left.Err() != nil }

// AlsoWhenLeft returns stop, which is also called if the [Runner] is left behind first.
func (d *Directory) AlsoWhenLeft(stop func()) func() {
	stop = sync.OnceFunc(stop)
	forget := context.AfterFunc(d.left, stop)
	return func() {
		forget()
		stop()
	}
}

// Folder is where this node's copy is.
func (d *Directory) Folder() string { return d.Service.Node.ReplicaDir(d.ID) }

// Stream describes this site's journal of the directory; zero bytes is no bound.
func (d *Directory) Stream(maxBytes int64) events.Stream {
	return events.Stream{
		Name:     events.JournalStream(d.Name, d.ID),
		Subjects: []string{events.JournalSubject(d.Service.Node.Site.Name, d.ID) + ".>"},
		MaxBytes: maxBytes,
	}
}

// Position is what this node's copy says of itself to those that keep a journal for it.
func (d *Directory) Position(role events.Role, committed events.Mark) events.PositionCommitted {
	return events.PositionCommitted{
		Directory: d.ID, Client: d.Service.Clients.Self(), Site: d.Service.Node.Site.UUID, Role: role,
		State: events.ClientConnected, Mark: committed, At: events.InstantOf(time.Now()),
	}
}

// Status returns what is known of the directory without an open copy; see [Copy.Describe].
func (d *Directory) Status(role events.Role) api.Status {
	return api.Status{
		ID: d.ID, Name: d.Name.String(), Node: d.Service.Node.Name, Role: role, Durability: d.Service.Durability, Clients: []api.Client{},
	}
}

// Serve answers requests about the directory until stop is called, at the subjects of its seat. All of its
// handlers are served here, so those of a [Runner] that was left behind do not answer in its successor's place.
func (d *Directory) Serve(ctx context.Context, handlers ...rpc.Handler) (stop func(), err error) {
	stop, err = d.Service.Requests.Serve(ctx, d.Log, d.Stir.Notify, api.AtSeat(d.seat, handlers)...)
	if err != nil {
		return nil, err
	}
	return d.AlsoWhenLeft(stop), nil
}

// ServeStatus answers for the directory's state, whatever it is, until stop is called.
func (d *Directory) ServeStatus(ctx context.Context, status func(context.Context) (api.Status, error)) (stop func(), err error) {
	return d.Serve(ctx, rpc.On(api.HostSubject(d.ID, api.DirectoryStatus), func(ctx context.Context, _ api.Nothing) (api.Status, error) {
		return status(ctx)
	}))
}

// Note has a turn in the directory's life noted, see [eventlog.Outbox]. Nothing depends on it.
func (d *Directory) Note(what events.Lifecycle, detail string) { d.NoteWith("", what, detail) }

// NoteWith is Note of a turn that is about an image, a client of the journal, or another site.
func (d *Directory) NoteWith(with string, what events.Lifecycle, detail string) {
	var mark events.Mark
	if d.Mark != nil {
		mark = d.Mark()
	}
	d.NoteAt(with, what, mark, detail)
}

// NoteAt is NoteWith of a turn at a mark. stored is closed when the note is stored, or was given up.
func (d *Directory) NoteAt(with string, what events.Lifecycle, mark events.Mark, detail string) (stored <-chan struct{}) {
	return d.Service.Notes.Note(d.turn(with, what, mark, events.InstantOf(time.Now()), detail))
}

// NoteOnce is NoteAt of a turn that happened at a time, and may have been noted before: see [eventlog.Outbox.NoteOnce].
func (d *Directory) NoteOnce(with string, what events.Lifecycle, mark events.Mark, at events.Instant, detail string) {
	d.Service.Notes.NoteOnce(d.turn(with, what, mark, at, detail))
}

func (d *Directory) turn(with string, what events.Lifecycle, mark events.Mark, at events.Instant, detail string) events.LifecycleNoted {
	return events.LifecycleNoted{
		Directory: d.ID, Pool: d.Name.Pool, Path: d.Name.Path, What: what, With: with, Mark: mark, Detail: detail,
		Node: d.Service.Node.Name, At: at,
	}
}

// NoteFenced tells the log and listeners that another node may have the directory.
func (d *Directory) NoteFenced(err error) {
	d.Log.Error("fenced", "error", err)
	d.Note(events.Fenced, err.Error())
}

// NoteFailed tells listeners that the copy has failed, and whether its journal has lost something.
func (d *Directory) NoteFailed(err error) {
	d.Note(events.Failed, err.Error())
	if errors.Is(err, applier.ErrLostTail) || errors.Is(err, bus.ErrRolledBack) || errors.Is(err, ring.ErrLost) {
		d.Note(events.LostTail, err.Error())
	}
}

// Lasts reports whether a turn was noted at this site, perhaps by an earlier holder, and has not ended.
// It is not known to last while the log cannot be asked.
func (d *Directory) Lasts(ctx context.Context, with string, what events.Lifecycle) bool {
	lasts, err := eventlog.Lasts(ctx, d.Service.Bus, events.LifecycleNoted{Directory: d.ID, What: what, With: with})
	if err != nil && ctx.Err() == nil {
		d.Service.Log.Warn("whether a turn lasts is not known", "what", string(what), "error", err)
	}
	return lasts
}

// Damage tells of what the files of the directory's copy cannot take or give.
func (d *Directory) Damage() DamageWatch {
	return DamageWatch{Log: d.Log, Note: d.NoteWith, Stir: d.Stir}
}
