// Package followers records the copies that read this site's journals: standbys here, and replicas at other sites. Stored
// records, requests and commands call such a copy a client of the journal.
package followers

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/cluster/site"
	"tidemark/internal/mirror/peers"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
)

// Tracker tracks the followers of this site's journals and their positions. It decides which followers are admitted and
// what may be trimmed.
type Tracker struct {
	Peers      *peers.Peers
	Positions  *applier.Positions
	Admissions wait.Signal // notified when Peers changes
	// OnPools is called with each fact of POOLS, so that a service reads that stream only once. It may be nil.
	OnPools func(events.Fact)

	node      site.Node
	poolsRead chan struct{}
}

// NewTracker returns a Tracker that is empty until [Tracker.Follow] runs.
func NewTracker(node site.Node) *Tracker {
	return &Tracker{Peers: peers.New(), Positions: applier.NewPositions(), node: node, poolsRead: make(chan struct{})}
}

// Self returns the follower name under which this node's copies publish their commit positions.
func (t *Tracker) Self() string { return Name(t.node.Site.Name, t.node.Name) }

// IdentityAt returns the follower name and site UUID that this node uses when it follows peer.
func (t *Tracker) IdentityAt(peer events.PeerAdded) (follower, site string) {
	site, name := t.node.Site.UUID, t.node.Site.Name
	if peer.SameSite {
		site, name = events.CopyPeer(site, name, peer.Pool)
	}
	return events.DeriveName(Name(name, t.node.Name), ""), site
}

// Name returns the name under which the copies of a node follow.
func Name(site, node string) string { return site + "." + node }

// Follow keeps the folds of POOLS and POSITIONS up to date until ctx ends.
func (t *Tracker) Follow(ctx context.Context, b *bus.Bus) error {
	group, inner := errgroup.WithContext(ctx)
	group.Go(func() error {
		loaded := func() { close(t.poolsRead) }
		return b.FollowFacts(inner, events.StreamPools, loaded, func(seq uint64, f events.Fact) error {
			defer t.Positions.NotifyAll()
			defer t.Admissions.Notify()
			if t.OnPools != nil {
				t.OnPools(f)
			}
			return t.Peers.Evolve(seq, f)
		})
	})
	group.Go(func() error { return t.Positions.Follow(inner, b) })
	return group.Wait()
}

// AwaitLoaded blocks until the folds contain all previously published facts.
func (t *Tracker) AwaitLoaded(ctx context.Context) error {
	for _, read := range []<-chan struct{}{t.poolsRead, t.Positions.Known()} {
		if err := wait.For(ctx, read); err != nil {
			return err
		}
	}
	return nil
}

// Admit returns an error if a site may not follow the directories of a pool now.
func (t *Tracker) Admit(pool, site string) error {
	if site == t.node.Site.UUID {
		return nil
	}
	return t.Peers.Check(pool, site)
}

// Needed returns the position below which no follower needs a directory's journal. It ignores the followers at sites
// that are no longer peers of the pool. It also ignores the followers at the primary site, whose UUID is given, because
// their commit positions here date from before that site's promotion.
func (t *Tracker) Needed(id events.DirectoryID, pool, primary string) events.Position {
	return t.Positions.Needed(id, t.Self(), func(f events.PositionCommitted) bool {
		return f.Site == t.node.Site.UUID || (f.Site != primary && t.Peers.Has(pool, f.Site))
	})
}

// Of returns the records of a directory's followers, except removed ones, sorted by name.
func (t *Tracker) Of(id events.DirectoryID) []events.PositionCommitted {
	return t.Positions.Followers(id)
}

// Others is [Tracker.Of] without this node's own copy.
func (t *Tracker) Others(id events.DirectoryID) []events.PositionCommitted {
	return slices.DeleteFunc(t.Of(id), func(f events.PositionCommitted) bool { return f.Client == t.Self() })
}

// Copies returns the records of a directory's copies at the other nodes of this site, sorted by name.
func (t *Tracker) Copies(id events.DirectoryID) []events.PositionCommitted {
	return slices.DeleteFunc(t.Others(id), func(f events.PositionCommitted) bool { return f.Site != t.node.Site.UUID })
}

// FollowedElsewhere reports whether a directory has a connected follower at another site.
func (t *Tracker) FollowedElsewhere(id events.DirectoryID) bool {
	return slices.ContainsFunc(t.Of(id), func(f events.PositionCommitted) bool {
		return f.Site != t.node.Site.UUID && f.State == events.ClientConnected
	})
}

// Own returns the latest record of this node's own copy, and false if that copy is not a follower.
func (t *Tracker) Own(id events.DirectoryID) (events.PositionCommitted, bool) {
	f, sequence := t.Positions.Last(id, t.Self())
	return f, sequence > 0 && f.State != events.ClientRemoved
}

// IsFormerPeer reports whether a follower belongs to a site that is no longer a peer of the pool.
func (t *Tracker) IsFormerPeer(pool string, f events.PositionCommitted) bool {
	return f.Site != t.node.Site.UUID && !t.Peers.Has(pool, f.Site)
}

// Disconnected returns the followers for which a directory's journal no longer retains entries.
func (t *Tracker) Disconnected(id events.DirectoryID) []string { return t.Positions.Disconnected(id) }

// recordsMax bounds the names under which another site may follow one directory. Each keeps a record in POSITIONS, and no
// directory of the site works once that stream is full.
const recordsMax = 128

// Register durably records f as a connected follower of a directory's journal, which then retains the entries after
// f.Mark. It returns [fault.Denied] if the follower uses the name of this node's own copy.
func (t *Tracker) Register(ctx context.Context, b *bus.Bus, f events.PositionCommitted) error {
	if f.Client == t.Self() {
		return fault.New(fault.Denied, "client %q is this node's own copy", f.Client)
	}
	_, sequence := t.Positions.Last(f.Directory, f.Client)
	if sequence == 0 && f.Site != t.node.Site.UUID && t.Positions.Records(f.Directory, f.Site) >= recordsMax {
		return fault.New(fault.Denied, "the site of client %q has followed this directory under %d names already: "+
			"give its node one of the earlier names, with --node", f.Client, recordsMax)
	}
	// The pin keeps the journal from being trimmed until the record is stored.
	release := t.Positions.Pin(f.Directory, f.Client, f.Mark.Position)
	defer release()

	f.Reads = events.RevisionNewest
	f.Role = events.Slave
	f.Registered = true
	if known, err := t.find(f.Directory, f.Client); err == nil {
		f.LagAllowed = known[0].LagAllowed // it stays until the follower's next report
	}
	last, _ := t.Positions.Last(f.Directory, f.Client)
	f.Starts = last.Starts
	// Record the caller's connection, to detect two copies that report under one name. A copy at this site needs no
	// such record: it publishes its own position, and its fencing token rules out duplicates.
	if f.Site != t.node.Site.UUID {
		t.Positions.RecordReport(f.Directory, f.Client, rpc.Caller(ctx), f.Mark)
	}
	if err := t.publish(ctx, b, f, events.ClientConnected); err != nil {
		return err
	}
	return t.stopAwaitingSite(ctx, b, f)
}

// Disconnect stops retaining a directory's journal for a follower or, if name is empty, for all followers except this
// node's own copy. It returns the followers that were not already disconnected. The error is [fault.NotFound] for an
// unknown follower, and [fault.Usage] for this node's own copy.
func (t *Tracker) Disconnect(ctx context.Context, b *bus.Bus, id events.DirectoryID, name string) ([]events.PositionCommitted, error) {
	if name == t.Self() {
		return nil, fault.New(fault.Usage, "client %q is the primary's own copy: its journal cannot do without it", name)
	}
	found, err := t.find(id, name)
	if err != nil {
		return nil, err
	}
	var done []events.PositionCommitted
	for _, f := range found {
		if f.State == events.ClientDisconnected {
			continue
		}
		f.Registered = false
		if err := t.publish(ctx, b, f, events.ClientDisconnected); err != nil {
			return done, err
		}
		done = append(done, f)
	}
	return done, nil
}

// Unregister removes a follower until it is admitted again. It returns [fault.NotFound] for an unknown follower.
func (t *Tracker) Unregister(ctx context.Context, b *bus.Bus, id events.DirectoryID, name string) error {
	found, err := t.find(id, name)
	if err != nil {
		return err
	}
	for _, f := range found {
		f.Registered = false
		if err := t.publish(ctx, b, f, events.ClientRemoved); err != nil {
			return err
		}
	}
	return nil
}

// Dismiss is [Tracker.Unregister] for the copy at another node of this site. It does nothing if that copy is no
// follower.
func (t *Tracker) Dismiss(ctx context.Context, b *bus.Bus, id events.DirectoryID, node string) error {
	name := Name(t.node.Site.Name, node)
	return t.unregisterAll(ctx, b, id, func(f events.PositionCommitted) bool { return f.Client == name })
}

// Overrule publishes the disconnected state again for each follower that this site has disconnected, but that has since
// reported itself as connected. The POSITIONS stream retains only the latest record of each follower, so a new reader
// of the stream would otherwise take the follower for connected. A follower that was admitted again in the meantime is
// not affected.
func (t *Tracker) Overrule(ctx context.Context, b *bus.Bus, id events.DirectoryID) error {
	for _, f := range t.Positions.Overruled(id) {
		again := f
		again.At = events.InstantOf(time.Now())
		if err := t.replaceRecord(ctx, b, f, again); err != nil {
			return err
		}
	}
	return nil
}

// RecordIdle records how long a follower has committed nothing since it reported f, so that the directory's next owner
// continues the count. A newer report of the follower takes precedence.
func (t *Tracker) RecordIdle(ctx context.Context, b *bus.Bus, f events.PositionCommitted, idle time.Duration) error {
	idled := f
	idled.Idle = idle
	return t.replaceRecord(ctx, b, f, idled)
}

// replaceRecord publishes f as a follower's record. The parameter known is the record that the caller has read. If the
// follower has a newer record by now, replaceRecord does nothing.
func (t *Tracker) replaceRecord(ctx context.Context, b *bus.Bus, known, f events.PositionCommitted) error {
	last, seq := t.Positions.Last(f.Directory, f.Client)
	if last != known {
		return nil
	}
	// The record does not come from the follower itself.
	f.Incarnation = ""
	f.Epoch = 0
	return t.publishOver(ctx, b, seq, f)
}

// publishOver replaces the follower's record at seq with f. It does nothing if another record has overtaken it.
func (t *Tracker) publishOver(ctx context.Context, b *bus.Bus, seq uint64, f events.PositionCommitted) error {
	seq, err := b.PublishOver(ctx, events.StreamPositions, seq, &f)
	if errors.Is(err, bus.ErrOvertaken) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("client %s: %w", f.Client, err)
	}
	t.Positions.Record(seq, f)
	return nil
}

// find returns the named follower or, if name is empty, all followers except this node's own copy.
func (t *Tracker) find(id events.DirectoryID, name string) ([]events.PositionCommitted, error) {
	others := t.Others(id)
	if name == "" {
		if len(others) == 0 {
			return nil, fault.New(fault.NotFound, "the journal has no client but the primary's own copy")
		}
		return others, nil
	}
	for _, f := range others {
		if f.Client == name {
			return []events.PositionCommitted{f}, nil
		}
	}
	return nil, fault.New(fault.NotFound, "the journal has no client %q", name)
}

// publish stores f in POSITIONS with the given state, and adds it to the fold at once.
func (t *Tracker) publish(ctx context.Context, b *bus.Bus, f events.PositionCommitted, state events.ClientState) error {
	f.State = state
	f.At = events.InstantOf(time.Now())
	// The record does not come from the follower itself.
	f.Incarnation = ""
	f.Epoch = 0
	seq, err := b.Publish(ctx, events.StreamPositions, &f)
	if err != nil {
		return fmt.Errorf("client %s: %w", f.Client, err)
	}
	t.Positions.Record(seq, f)
	return nil
}

// RetainForFormerPrimary registers the former primary as a follower at mark, so that it can follow from there when it
// returns. It is called when a directory is promoted here, and does not wait for that site. last is the former
// primary's claim.
//
// As for any follower, entries are retained only up to the journal's limits. Nothing is registered unless the former
// primary's site is a peer that may follow.
func (t *Tracker) RetainForFormerPrimary(ctx context.Context, b *bus.Bus, id events.DirectoryID, pool string,
	last *events.TagClaimed, mark events.Mark,
) error {
	if last == nil || last.Site == t.node.Site.UUID {
		return nil
	}
	peer, known := t.Peers.Find(pool, last.Site)
	if !known || peer.Direction == events.ReceiveOnly {
		return nil
	}
	return t.publish(ctx, b, events.PositionCommitted{
		Directory: id, Client: Name(peer.Site, last.Node), Site: last.Site, Mark: mark, Role: formerPrimaryRole, Registered: true,
		Reads: events.RevisionNewest,
	}, events.ClientConnected)
}

// formerPrimaryRole is the role of a former primary among the followers, until it follows.
const formerPrimaryRole = events.Master

// Awaited reports whether a follower of this site's journal is a former primary that has not returned.
func (t *Tracker) Awaited(f events.PositionCommitted) bool {
	return f.Role == formerPrimaryRole && f.Site != t.node.Site.UUID
}

// ReleaseFormerPrimary undoes [Tracker.RetainForFormerPrimary] when this site is no longer primary.
func (t *Tracker) ReleaseFormerPrimary(ctx context.Context, b *bus.Bus, id events.DirectoryID) error {
	return t.unregisterAll(ctx, b, id, t.Awaited)
}

// stopAwaitingSite is called when the follower f has registered. If the journal is still retained for a former primary
// at another node of f's site, it removes that record, because f now follows for the site.
func (t *Tracker) stopAwaitingSite(ctx context.Context, b *bus.Bus, f events.PositionCommitted) error {
	return t.unregisterAll(ctx, b, f.Directory, func(other events.PositionCommitted) bool {
		return t.Awaited(other) && other.Site == f.Site && other.Client != f.Client
	})
}

func (t *Tracker) unregisterAll(ctx context.Context, b *bus.Bus, id events.DirectoryID, which func(events.PositionCommitted) bool) error {
	for _, f := range t.Others(id) {
		if !which(f) {
			continue
		}
		if err := t.Unregister(ctx, b, id, f.Client); err != nil && fault.CodeOf(err) != fault.NotFound {
			return err
		}
	}
	return nil
}

// Copying a data folder, with its keys and names, makes two copies that follow under one follower name. While both
// report, the follower's record has the more advanced position, and a second record has the lagging one
// ([applier.DuplicateName]). So the journal is retained for both, either can be disconnected for its own lag, and the next
// reader of POSITIONS sees both.

// trackDuplicates detects two copies that report their positions under one follower name, as happens after a data
// folder was copied. It records the report f and the connection that it came on. twice is true if another copy uses the
// same name.
//
// If twice is true and f is in the connected state, trackDuplicates publishes a second record with the position of the
// lagging copy, and sets f.Mark to the more advanced position. The journal is thus retained for both copies.
func (t *Tracker) trackDuplicates(ctx context.Context, b *bus.Bus, f *events.PositionCommitted) (twice bool, err error) {
	connection := rpc.Caller(ctx)
	if connection == "" {
		return false, nil
	}
	if f.State != events.ClientConnected {
		return t.Positions.Duplicated(f.Directory, f.Client), nil
	}
	twins := t.Positions.RecordReport(f.Directory, f.Client, connection, f.Mark)
	if !twins.Confirmed {
		return false, nil
	}
	f.Mark = twins.Most
	return true, t.recordDuplicate(ctx, b, *f, twins.Least)
}

// recordDuplicate is called when two copies report under the follower name of f. It publishes least, the position of
// the lagging copy, in a second record under a derived name. If that record has been disconnected, it stays
// disconnected.
func (t *Tracker) recordDuplicate(ctx context.Context, b *bus.Bus, f events.PositionCommitted, least events.Mark) error {
	f.Client = applier.DuplicateName(f.Client)
	f.Mark = least
	f.Registered = true
	last, seq := t.Positions.Last(f.Directory, f.Client)
	unchanged := last.State == f.State && last.Mark == least
	if last.State == events.ClientDisconnected || unchanged {
		return nil
	}
	return t.publishOver(ctx, b, seq, f) // if it is overtaken, the next report follows soon
}

// DuplicateError returns the error, with the remedy, for a follower of which two copies run.
func DuplicateError(follower string) error {
	return fault.New(fault.Busy, "two running copies call themselves %s: a data folder was copied. Stop one of them; if both are to stay, "+
		"set that one up again as a site of its own, with an empty folder", follower)
}

// IsDuplicated reports whether two copies report under a follower's name.
func (t *Tracker) IsDuplicated(id events.DirectoryID, follower string) bool {
	return t.Positions.Duplicated(id, follower)
}

// Reports stores the position reports of followers at other sites in POSITIONS. Followers cannot publish there
// themselves. A follower can therefore report only for followers of its own site, and this site is the stream's only
// writer.
type Reports struct {
	Bus       *bus.Bus
	Site      string // this site's UUID
	Pool      string
	Directory events.DirectoryID
	Followers *Tracker // this site's record of its followers
	// Started is called when a follower reports different [events.HistoryStarts]. It may be nil.
	Started func()
}

// Handlers returns the handlers of PositionReport and PositionLast.
func (r Reports) Handlers() []rpc.Handler {
	return append(HandleBoth(api.PositionReport, r.Directory, r.report), api.PositionLast.Handle(r.Directory, r.last))
}

// report serves [api.PositionReport]: it stores the commit position of a follower at another site. The follower must
// already be registered, under its own site. If request.Over is not zero, the position is stored only if the follower's
// latest record still has that sequence. The reply's Twice is set if two copies report under the follower's name.
func (r Reports) report(ctx context.Context, request api.PositionReportRequest) (api.PositionReportReply, error) {
	var reply api.PositionReportReply
	f := request.Position
	f.Directory = r.Directory
	// Only the owner may set Registered, because such a record reconnects a disconnected follower.
	f.Registered = false
	f.Role = events.Slave
	// Only this site sets these, and an incarnation of any length could fill the stream.
	f.Incarnation = ""
	f.Epoch = 0
	f.Idle = 0
	f.Reads = events.RevisionNewest
	f.Copying = rpc.Copying(ctx)
	f.LagAllowed = rpc.LagAllowed(ctx)
	f.Quarantined = rpc.Quarantined(ctx)
	f.At = events.InstantOf(time.Now()) // our clock orders the reports, because the followers' clocks may differ

	if err := r.Followers.CheckReporter(ctx, r.Pool, r.Directory, f.Site, f.Client); err != nil {
		return reply, err
	}
	known, err := r.lastRecord(ctx, f.Client)
	switch {
	case err != nil:
		return reply, err
	case f.Site == r.Site || f.Site != known.site:
		return reply, fault.New(fault.Denied, "client %s is not of the site that reports for it", f.Client)
	}
	switch f.State {
	case events.ClientConnected, events.ClientDisconnected, events.ClientRemoved:
	default:
		return reply, fault.New(fault.Usage, "client %s: state %.20q", f.Client, string(f.State))
	}

	starts := events.HistoryStartsOf(rpc.HistoryStarts(ctx).Positions()) // that bounds their length
	f.Starts = cmp.Or(starts, known.starts)                              // a follower that has just opened reports no starts yet
	reply.Twice, err = r.Followers.trackDuplicates(ctx, r.Bus, &f)
	if err != nil {
		return reply, err
	}
	if reply.Twice && f.State != events.ClientConnected { // one duplicate leaves, but the other still needs the journal
		return reply, nil
	}

	if request.Over == 0 {
		sequence, err := r.Bus.Publish(ctx, events.StreamPositions, &f)
		if err == nil && f.Starts != known.starts && r.Started != nil {
			// The fold may not have read the new record yet, so add it before Started is called.
			r.Followers.Positions.Record(sequence, f)
			r.Started()
		}
		return reply, err
	}
	_, err = r.Bus.PublishOver(ctx, events.StreamPositions, request.Over, &f)
	if errors.Is(err, bus.ErrOvertaken) {
		reply.Overtaken = true
		return reply, nil
	}
	return reply, err
}

func (r Reports) last(ctx context.Context, request api.PositionLastRequest) (api.PositionLastReply, error) {
	known, err := r.lastRecord(ctx, request.Follower)
	return api.PositionLastReply{Sequence: known.sequence, Level: events.LevelNewest}, err
}

// followerRecord is the latest stored record of a follower.
type followerRecord struct {
	site     string
	sequence uint64
	starts   events.HistoryStarts
}

// lastRecord returns a follower's latest record, or [fault.NotFound].
func (r Reports) lastRecord(ctx context.Context, follower string) (followerRecord, error) {
	if err := events.CheckName(follower); err != nil {
		return followerRecord{}, fault.New(fault.Usage, "client: %w", err)
	}
	m, err := r.Bus.Last(ctx, events.StreamPositions, events.PositionSubject(r.Directory, follower))
	if errors.Is(err, bus.ErrNotFound) {
		return followerRecord{}, fault.New(fault.NotFound, "the journal has no client %q", follower)
	}
	if err != nil {
		return followerRecord{}, err
	}
	fact, err := events.Unmarshal(m.Data)
	f, ok := fact.(*events.PositionCommitted)
	if err != nil || !ok {
		return followerRecord{}, fault.New(fault.Corrupt, "what is known of client %q cannot be read", follower)
	}
	return followerRecord{site: f.Site, sequence: m.Sequence, starts: f.Starts}, nil
}
