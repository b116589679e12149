package journal

import (
	"context"
	"errors"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/confusable"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
	"tidemark/internal/stream/bus"
)

// Bounds of a history.
const (
	keepMin, keepMax = time.Second, 10 * 366 * 24 * time.Hour
	keepBytesMin     = 16 << 20 // the journal is cut in steps of as much
)

// pastOperations makes operations of what changes a directory's history.
type pastOperations struct {
	replica    *store.Store
	dir        *host.Directory
	past       *host.Past
	operations *operations
	// replicas returns how far the journal reaches, and how its replicas stand.
	replicas func() (events.Mark, []api.Replica)
	silence  time.Duration // Timeouts.ReplicaSilence
}

// record implements [host.Record].
func (o *pastOperations) record(ctx context.Context, fact events.Event) error {
	_, err := o.run(ctx, func() (events.Event, error) { return fact, nil })
	return err
}

// tend is record for what nobody has asked for. It leaves the journal as it is while that may be all that keeps
// the directory from a split brain, unless writers need the room.
func (o *pastOperations) tend(ctx context.Context, fact events.Event) error {
	full := o.dir.Service.Bus.Room(diskspace.Again) != nil
	if head, replicas := o.replicas(); !full && mayBeReplaced(head, replicas, time.Now(), o.silence) {
		return nil
	}
	return o.record(ctx, fact)
}

// mayBeReplaced reports whether a replica may have been promoted with all that a primary has: none is heard, and
// one lacks nothing, or nothing was logged since the opening or since it fell silent: it may have received more than
// it has reported. Such a primary can follow it without a resync, unless it logs something now.
func mayBeReplaced(head events.Mark, replicas []api.Replica, now time.Time, silence time.Duration) (may bool) {
	idle := now.Sub(head.Time.Time())
	for _, r := range replicas {
		switch r.State {
		case api.ReplicaFollowing, api.ReplicaBehind, api.ReplicaSyncing:
			return false
		case api.ReplicaAwaited, api.ReplicaUnheard:
			// When it fell silent is known no better than how long it may be so.
			quiet := !r.NeverHeard && r.Unheard > 0 && (idle+silence).Seconds() >= r.Unheard
			may = may || r.Entries == 0 || head.Position.Entry() == 0 || quiet
		case api.ReplicaDisconnected:
		}
	}
	return may
}

// run logs a fact without stopping writers, and returns when it is applied. Only a further restore point can
// make a disk fuller, and that by little: all of it is taken while there is no room for writes.
func (o *pastOperations) run(ctx context.Context, intend func() (events.Event, error)) (outcome, error) {
	return o.runCallingIn(ctx, nil, intend)
}

func (o *pastOperations) runCallingIn(ctx context.Context, leases func(events.ImageID) bool, intend func() (events.Event, error)) (outcome, error) {
	out, err := o.operations.run(ctx, operation{isolation: ordering, frees: true, callsIn: leases, intend: intend})
	if err != nil {
		return out, err
	}
	return out, o.operations.settled(ctx)
}

// set says how long the history is kept. One that begins reaches back to this moment when it returns.
func (o *pastOperations) set(ctx context.Context, r api.PastSetRequest) (api.Past, error) {
	if err := o.dir.Understood(events.RevisionJobs, "histories"); err != nil {
		return api.Past{}, err
	}
	_, err := o.run(ctx, func() (events.Event, error) {
		keep, _, _ := o.replica.Past().Points()
		return retained(keep, r)
	})
	if err != nil {
		return api.Past{}, err
	}
	if err := o.past.Look(ctx, o.record); err != nil {
		return api.Past{}, err
	}
	return o.past.Info(ctx)
}

// retained decides what a request makes of the settings of a history.
func retained(keep events.HistoryConfigured, r api.PastSetRequest) (events.HistoryConfigured, error) {
	if r.Keep != nil {
		keep.Keep = *r.Keep
	}
	if r.KeepBytes != nil {
		keep.KeepBytes = *r.KeepBytes
	}
	if keep.Keep == 0 && r.Keep == nil && keep.KeepBytes > 0 { // as far back as that reaches
		keep.Keep = keepMax
	}
	switch {
	case keep.Keep == 0:
		return events.HistoryConfigured{}, nil
	case keep.Keep < keepMin || keep.Keep > keepMax:
		return keep, fault.New(fault.Usage, "a history is kept for a second to ten years, not for %v", keep.Keep)
	case keep.KeepBytes != 0 && keep.KeepBytes < keepBytesMin:
		return keep, fault.New(fault.Usage, "a history has room for 16 MiB or more, not for %d bytes", keep.KeepBytes)
	}
	return keep, nil
}

// mark names the present moment.
func (o *pastOperations) mark(ctx context.Context, r api.MarkRequest) (api.NamedMoment, error) {
	if err := checkName(r.Name); err != nil {
		return api.NamedMoment{}, err
	}
	if err := o.dir.Understood(events.RevisionJobs, "marks"); err != nil {
		return api.NamedMoment{}, err
	}
	out, err := o.runCallingIn(ctx, everyImage, func() (events.Event, error) {
		var names []string
		_, points, _ := o.replica.Past().Points()
		for _, point := range points {
			if point.Name != "" {
				names = append(names, point.Name)
			}
		}
		if len(names) >= store.MarksMax {
			return nil, fault.New(fault.NoSpace, "the directory has %d marks, the most it can: remove one", len(names))
		}
		return events.RestorePointSet{Name: r.Name}, confusable.Check(r.Name, slices.Values(names))
	})
	return api.NamedMoment{Name: r.Name, Reached: api.Reached{Time: out.at, Position: out.position}}, err
}

func (o *pastOperations) unmark(ctx context.Context, r api.MarkRequest) error {
	_, err := o.run(ctx, func() (events.Event, error) {
		mark := o.replica.Past().Mark(r.Name)
		if mark == nil {
			return nil, fault.New(fault.NotFound, "there is no mark %.100q", r.Name)
		}
		return events.RestorePointsDropped{Points: []events.Position{mark.Position}}, nil
	})
	return err
}

// build has the holder of a clone's source put the clone's copy into its folder, unless the clone was opened before:
// built again, from whichever restore point the source has by now, its layers would have other numbers than its
// journal and its replicas know.
func (d *dirResources) build(ctx context.Context, from *events.Source) error {
	switch journal, err := d.deps.Bus.State(ctx, events.JournalStream(d.dir.Name, d.dir.ID)); {
	case err != nil && !errors.Is(err, bus.ErrNotFound):
		return err
	case journal.Last > 0:
		return fault.New(fault.Corrupt, "the files of this clone are not in %s at node %s, and it is not made from %s a second time; it goes on when they are put back",
			d.dir.Folder(), d.deps.Node.Name, from.Name)
	}
	subject := api.HostSubject(events.DirectoryID(events.Token(string(from.Directory))), api.PastClone)
	request := api.PastCloneRequest{Position: from.Position, Into: d.dir.ID, Name: d.dir.Name, Node: d.deps.Node.Name}
	if _, err := rpc.CallLong[api.Nothing](ctx, d.deps.Bus.Conn(), subject, request, d.deps.Timeouts.CloneSilence, func(rpc.Progress) {}); err != nil {
		code := fault.CodeOf(err)
		if code == fault.Corrupt || rpc.Nobody(err) { // nothing is wrong with this directory
			code = fault.NotReady
		}
		return fault.New(code, "clone %s as of %v: %s", from.Name, from.Position, err.Error())
	}
	return nil
}
