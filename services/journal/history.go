package journal

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/confusable"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/feature/history"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
	"tidemark/internal/stream/bus"
	"tidemark/services/journal/internal/ops"
)

// Limits of a history's retention.
const (
	retentionMin, retentionMax = time.Second, 10 * 366 * 24 * time.Hour
	retentionBytesMin          = 16 << 20 // the journal is trimmed in steps of this size
)

// historyOperations turns changes of a directory's history settings, marks and restore points into operations.
type historyOperations struct {
	store      *store.Store
	dir        *host.Directory
	manager    *history.Manager
	operations *ops.Runner
	// replicas returns the journal's end and the status of its replicas.
	replicas func() (events.Mark, []api.Replica)
	silence  time.Duration // Timeouts.ReplicaSilence
}

// record implements [history.Record].
func (o *historyOperations) record(ctx context.Context, intent events.Event) error {
	_, err := o.run(ctx, func() (events.Event, error) { return intent, nil })
	return err
}

// recordMaintenance journals an automatic change of the directory's history. If another site may have been promoted in
// this primary's place, a new entry could cause a split brain, so the change is dropped and nil is returned. On a full
// disk, the change is journaled nevertheless, because writers need the space that it may free.
func (o *historyOperations) recordMaintenance(ctx context.Context, intent events.Event) error {
	full := o.dir.Service.Space.Check(diskspace.DataAfterRefusal) != nil
	head, replicas := o.replicas()
	if !full && mayBeReplaced(head, replicas, time.Now(), o.silence) {
		return nil
	}
	return o.record(ctx, intent)
}

// mayBeReplaced reports whether a replica may have been promoted with all of this primary's entries. This primary could
// then follow that replica without a resync, but only if it appends no further entry. head is the end of the journal,
// and silence is how long a replica may be without contact before it counts as silent.
//
// The result is true if no replica is in contact, and a replica that is silent or has not connected yet may have every
// entry. A replica may have received more than it has reported. It is therefore assumed to have every entry also if
// nothing was appended since the latest claim, or since the replica fell silent.
func mayBeReplaced(head events.Mark, replicas []api.Replica, now time.Time, silence time.Duration) (may bool) {
	idle := now.Sub(head.Time.Time())
	for _, r := range replicas {
		switch r.State {
		case api.ReplicaFollowing, api.ReplicaLagging, api.ReplicaSyncing:
			return false
		case api.ReplicaAwaited, api.ReplicaSilent:
			// The time at which it fell silent is only known to within the silence timeout.
			idleSinceSilent := !r.NeverSeen && r.SilentFor > 0 && (idle+silence).Seconds() >= r.SilentFor
			idleSinceClaim := head.Position.Entry() == 0
			if r.Entries == 0 || idleSinceClaim || idleSinceSilent {
				may = true
			}
		case api.ReplicaDisconnected:
		}
	}
	return may
}

// run journals the intent that the function intend returns, without pausing writers, and waits until the intent is
// applied. The operation may use the reserve of space (Frees), because among the changes of a history only a new
// restore point takes space, and it takes very little.
func (o *historyOperations) run(ctx context.Context, intend func() (events.Event, error)) (ops.Outcome, error) {
	return o.runRecalling(ctx, nil, intend)
}

// runRecalling journals the intent that the function intend returns, and waits until the intent is applied. Before
// that, it makes clients deliver their cached writes to each image for which the function leases returns true. leases
// may be nil.
func (o *historyOperations) runRecalling(
	ctx context.Context, leases func(events.ImageID) bool, intend func() (events.Event, error),
) (ops.Outcome, error) {
	out, err := o.operations.Run(ctx, ops.Operation{Isolation: ops.Ordered, Frees: true, Recalls: leases, Intend: intend})
	if err != nil {
		return out, err
	}
	return out, o.operations.AwaitSettled(ctx)
}

// set configures the retention of the history. If that switches the history on, the present moment can already be
// restored when set returns.
func (o *historyOperations) set(ctx context.Context, r api.PastSetRequest) (api.RetainedHistory, error) {
	_, err := o.run(ctx, func() (events.Event, error) {
		keep, _, _ := o.store.RestorePoints().Points()
		return updatedRetention(keep, r)
	})
	if err != nil {
		return api.RetainedHistory{}, err
	}
	if err := o.manager.Check(ctx, o.record); err != nil {
		return api.RetainedHistory{}, err
	}
	return o.manager.Info(ctx)
}

// updatedRetention returns the retention settings keep with the changes of the request r, or an error if the result is
// out of range. A duration of zero switches the history off, and the result is then the zero value. A size of zero
// means no limit of size.
func updatedRetention(keep events.HistoryConfigured, r api.PastSetRequest) (events.HistoryConfigured, error) {
	if r.Keep != nil {
		keep.Keep = *r.Keep
	}
	if r.KeepBytes != nil {
		keep.KeepBytes = *r.KeepBytes
	}
	// A request with only a size switches the history on. The longest duration leaves the size as its only limit.
	if keep.Keep == 0 && r.Keep == nil && keep.KeepBytes > 0 {
		keep.Keep = retentionMax
	}
	switch {
	case keep.Keep == 0:
		return events.HistoryConfigured{}, nil
	case keep.Keep < retentionMin || keep.Keep > retentionMax:
		return keep, fault.New(fault.Usage, "a history is kept for a second to ten years, not for %v", keep.Keep)
	case keep.KeepBytes != 0 && keep.KeepBytes < retentionBytesMin:
		return keep, fault.New(fault.Usage, "a history has room for 16 MiB or more, not for %d bytes", keep.KeepBytes)
	}
	return keep, nil
}

// mark gives the current point in time a name.
func (o *historyOperations) mark(ctx context.Context, r api.MarkRequest) (api.NamedPoint, error) {
	if err := ops.CheckName(r.Name); err != nil {
		return api.NamedPoint{}, err
	}
	out, err := o.runRecalling(ctx, ops.EveryImage, func() (events.Event, error) {
		var names []string
		_, points, _ := o.store.RestorePoints().Points()
		for _, point := range points {
			if point.Name != "" {
				names = append(names, point.Name)
			}
		}
		if len(names) >= store.MarksMax {
			return nil, fault.New(fault.NoSpace, "the directory has %d marks, which is the maximum: remove one", len(names))
		}
		return events.RestorePointSet{Name: r.Name}, confusable.Check(r.Name, slices.Values(names))
	})
	return api.NamedPoint{Name: r.Name, Time: out.At, Position: out.Position}, err
}

func (o *historyOperations) unmark(ctx context.Context, r api.MarkRequest) error {
	_, err := o.run(ctx, func() (events.Event, error) {
		mark := o.store.RestorePoints().Mark(r.Name)
		if mark == nil {
			return nil, fault.New(fault.NotFound, "there is no mark %.100q", r.Name)
		}
		return events.RestorePointsDropped{Points: []events.Position{mark.Position}}, nil
	})
	return err
}

// buildClone asks the host of a clone's source to create the clone's copy in the clone's folder. It refuses if the
// clone was opened before: layers rebuilt from the source's current restore points would not have the numbers that the
// clone's journal and replicas refer to.
func (d *dirResources) buildClone(ctx context.Context, from *events.Source) error {
	journal, err := d.deps.Bus.State(ctx, events.JournalStream(d.dir.Name, d.dir.ID))
	switch {
	case err != nil && !errors.Is(err, bus.ErrNotFound):
		return err
	case journal.Last > 0:
		return fault.New(fault.Corrupt,
			"the files of this clone are not in %s at node %s, and it is not made from %s a second time; it goes on when they are put back",
			d.dir.Folder(), d.deps.Node.Name, from.Name)
	}
	if full := d.dir.Service.Space.Check(diskspace.History); full != nil && d.dir.IsPlanClone() {
		return fault.New(fault.NoSpace, "a drill does not take the space that mirroring needs: %s", full)
	}

	what := fmt.Sprintf("%s as of %v", from.Name, from.Position)
	switch {
	case from.Image != nil:
		what = from.Image.From
	case from.Position == 0:
		return fault.New(fault.Busy,
			"a node has left out which snapshot of %s is to be cloned: upgrade every node, through release 0.6.0 or with all of them stopped",
			from.Name)
	}

	sourceID := events.DirectoryID(events.Token(string(from.Directory)))
	sourceHost := api.Watch(api.ToHost(d.deps.Bus.Conn(), sourceID), d.deps.Timeouts.CloneSilence, nil)
	request := api.PastCloneRequest{Position: from.Position, Into: d.dir.ID, Name: d.dir.Name, Node: d.deps.Node.Name, Image: from.Image}
	if from.Vault == 0 {
		err = api.PastClone.Do(ctx, sourceHost, request)
	} else {
		fromVault := api.VaultCloneRequest{PastCloneRequest: request, Directory: from.Directory, Vault: from.Vault}
		err = api.VaultClone.At(from.Node).Do(ctx, sourceHost, fromVault)
	}
	if err != nil {
		code := fault.CodeOf(err)
		// Damage or a missing host is a problem of the source. The code must not suggest that the clone has it.
		if code == fault.Corrupt || rpc.IsNoResponder(err) {
			code = fault.NotReady
		}
		return fault.New(code, "clone %s: %s", what, err)
	}
	return nil
}
