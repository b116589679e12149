package follow

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/host/source"
	"tidemark/internal/mirror/feed"
	"tidemark/internal/mirror/link"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
	"tidemark/internal/stream/bus"
	"tidemark/services/replayer/internal/config"
)

// tripsMax is how many of the link's current round trip times are added to a request's timeout.
const tripsMax = 4

// AdmissionInterval is how soon a follower notices that it may no longer follow its source. The source says so on its
// feeds, so after the first check the follower asks only every admissionRecheckInterval, in case that was lost.
const (
	AdmissionInterval        = 3 * time.Second
	admissionRecheckInterval = 30 * time.Minute
)

// Source is the host of another copy of a directory, at any site. It provides its journal, heads and objects, and
// accepts commit positions.
type Source struct {
	Site, SiteID           string             // name and UUID of its site
	Directory              events.DirectoryID // its ID at the source
	Follower, FollowerSite string             // the name and site UUID under which this copy is registered there
	isPrimary              atomic.Bool        // it is the directory's primary

	Link        *link.Link
	peer        events.PeerAdded
	pass        string // proves this site to the source
	Timeouts    *config.Timeouts
	rate        *RateLimiter    // nil means no limit
	throttled   atomic.Int32    // how many parts wait for the peer's cap
	bytesAtDial uint64          // the link's byte count when it was joined
	Ended       context.Context //nolint:containedctx // ends when it is left, or the link ends
	Leave       func()          // releases the link; idempotent
	// OnInterrupted, if set, is called when the source's host ends a feed because it gives the directory up.
	OnInterrupted func()

	Registration   source.SyncBeginReply // its reply to the registration
	Journal        *bus.Log
	journalCreated time.Time // creation time of the journal that is fed; zero before the first feed
}

// Dial joins the link to a site. The caller must call Leave on the result.
func Dial(ctx context.Context, links *link.Links, peer events.PeerAdded, rate *RateLimiter, timeouts *config.Timeouts) (*Source, error) {
	joined, err := links.Join(ctx, peer)
	if err != nil {
		return nil, err
	}
	s := &Source{Site: peer.Site, SiteID: peer.Peer, Link: joined, peer: peer, pass: links.Pass(peer), rate: rate, Timeouts: timeouts}
	var end context.CancelFunc
	s.Ended, end = context.WithCancel(joined.Ended)
	s.Leave = sync.OnceFunc(func() {
		end()
		links.Leave(joined)
	})
	s.bytesAtDial = s.linkBytes()
	return s, nil
}

// OnSameLink returns a source for single requests about a directory over the link of s. It needs no Leave.
func (s *Source) OnSameLink(directory events.DirectoryID) *Source {
	return &Source{
		Directory: directory, Follower: s.Follower, FollowerSite: s.FollowerSite,
		Link: s.Link, peer: s.peer, pass: s.pass, Timeouts: s.Timeouts, Ended: s.Ended,
	}
}

// IsPrimary reports whether the source is currently the directory's primary.
func (s *Source) IsPrimary() bool { return s.isPrimary.Load() }

// SetPrimary records that the source is the directory's primary.
func (s *Source) SetPrimary() { s.isPrimary.Store(true) }

// Register registers this copy as a follower at the source, which then keeps all journal messages after the mark
// committed. copying means that the copy still has objects to fetch. Register sets s.Registration, and returns
// [ErrDisconnected] if the source refuses the copy.
func (s *Source) Register(ctx context.Context, committed events.Mark, copying bool) error {
	ctx, cancel := s.RequestContext(ctx, s.Timeouts.Request)
	defer cancel()
	reply, err := source.SyncBegin.Call(ctx, s,
		api.SyncBeginRequest{Follower: s.Follower, Site: s.FollowerSite, Mark: committed, Copying: copying})
	s.Registration = reply
	if err != nil {
		return err
	}
	if s.Registration.Disconnected {
		return ErrDisconnected
	}
	return nil
}

// check asks the source whether this copy may still follow it.
func (s *Source) check(ctx context.Context) (api.SyncCheckReply, error) {
	return api.SyncCheck.Call(ctx, s, api.SyncCheckRequest{Follower: s.Follower, Site: s.FollowerSite})
}

// OpenJournal opens the journal that the source named in its reply to Register.
func (s *Source) OpenJournal(ctx context.Context) (err error) {
	if s.Journal == nil || s.Journal.Name() != s.Registration.Stream {
		s.Journal, err = s.ReadJournal(ctx, s.Registration.Stream)
	}
	return err
}

// ReadJournal opens the source's journal, whose name is stream, for reading through its host.
func (s *Source) ReadJournal(ctx context.Context, stream string) (*bus.Log, error) {
	host, err := s.check(ctx)
	if err != nil {
		return nil, err
	}
	if host.Level >= events.LevelPasses {
		return s.Link.Bulk.RelayedLog(ctx, stream, s.excerpt)
	}
	// A host of release 0.6.0 reads it for no other, but its site lets peers ask JetStream.
	ctx, cancel := s.RequestContext(ctx, s.Timeouts.Request)
	defer cancel()
	return s.Link.Bulk.ExistingLog(ctx, stream)
}

// excerpt is the [bus.Relay] of the source's journal. Its replies are large, so they share the connection of objects.
func (s *Source) excerpt(ctx context.Context, from, to uint64) (bus.Excerpt, error) {
	ctx, cancel := s.RequestContext(ctx, s.partTimeout())
	defer cancel()
	request := source.SyncJournalRequest{Site: s.FollowerSite, From: from, To: to}
	return source.SyncJournal.Call(ctx, api.ToHost(s.Link.Bulk.Conn(), s.Directory), request)
}

// openFeed requests a feed from the source's host.
func (s *Source) openFeed(ctx context.Context, r api.FeedRequest, partial feed.Part) (*feed.Feed, api.FeedReply, error) {
	r.Follower = s.Follower
	r.Site = s.FollowerSite
	return s.Link.Feeds.Open(ctx, r, partial, func(ctx context.Context, r api.FeedRequest) (api.FeedReply, error) {
		return api.SyncFeed.Call(ctx, s, r)
	})
}

// renewHold renews a hold, which keeps the source from merging its layers while their objects are copied. It reports
// whether the hold was still valid. If so, the source has merged no layers since it granted the hold. Zero stands for
// no hold.
func (s *Source) renewHold(ctx context.Context, hold uint64) bool {
	if hold == 0 {
		return false
	}
	err := api.SyncObjects.Do(ctx, s, api.SyncObjectsRequest{Hold: hold})
	return fault.CodeOf(err) == fault.NotFound // a valid hold gives NotFound, because layer zero does not exist
}

// report sends this follower's commit position to the source. duplicated means that another copy reports under the same
// name.
func (s *Source) report(ctx context.Context, position events.PositionCommitted) (duplicated bool, err error) {
	reply, err := api.PositionReport.Call(ctx, s, api.PositionReportRequest{Position: position})
	return reply.Twice, err
}

// Unregister marks this follower as removed at the source, so that the source's journal no longer waits for it. It must
// never undo a later registration. So it reads the source's last record of this follower, and removes the follower only
// if that record is still the last; otherwise it tries again. The caller cancels ctx before it registers again, which
// ends those attempts.
func (s *Source) Unregister(ctx context.Context) error {
	bounded, cancel := s.RequestContext(ctx, s.Timeouts.Request)
	defer cancel()
	for {
		lastSequence, err := s.LastRecord(bounded)
		if fault.CodeOf(err) == fault.NotFound {
			return nil // it is not registered there
		}
		if err == nil {
			err = s.UnregisterAt(bounded, lastSequence)
		}
		if !errors.Is(err, bus.ErrOvertaken) {
			return err
		}
	}
}

// LastRecord returns the sequence of the source's last record of this follower.
func (s *Source) LastRecord(ctx context.Context) (uint64, error) {
	reply, err := api.PositionLast.Call(ctx, s, api.PositionLastRequest{Follower: s.Follower})
	return reply.Sequence, err
}

// UnregisterAt marks this follower as removed if lastSequence is the sequence of its last record, and otherwise returns
// [bus.ErrOvertaken].
func (s *Source) UnregisterAt(ctx context.Context, lastSequence uint64) error {
	reply, err := api.PositionReport.Call(ctx, s, api.PositionReportRequest{
		Position: events.PositionCommitted{
			Client: s.Follower, Site: s.FollowerSite, Role: events.Slave,
			State: events.ClientRemoved, At: events.InstantOf(time.Now()),
		},
		Over: lastSequence,
	})
	if reply.Overtaken {
		return bus.ErrOvertaken
	}
	return err
}

// timeout extends limit by the time that a slow or busy link needs.
func (s *Source) timeout(limit time.Duration) time.Duration {
	return limit + tripsMax*s.Link.Window.Trip()
}

// RequestContext waits for a place in the link's request queue and returns the context for one request. It ends after
// limit, extended for a slow or busy link, or when the source ends.
func (s *Source) RequestContext(ctx context.Context, limit time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := s.bind(ctx)
	ctx, done, err := s.Link.AcquireSlot(ctx)
	if err != nil { // ctx has ended
		return ctx, cancel
	}
	ctx, stop := context.WithTimeout(ctx, s.timeout(limit))
	return ctx, sync.OnceFunc(func() {
		stop()
		cancel()
		done()
	})
}

// bind returns a context that also ends when the source does.
func (s *Source) bind(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(s.Ended, cancel)
	return ctx, func() {
		stop()
		cancel()
	}
}

// Send sends a request to the directory's host at the source. It always has a timeout, because a source that restarts
// before it replies never replies. After a timeout, the link checks whether another node of the source's site would
// reach the host.
func (s *Source) Send(ctx context.Context, call api.Call) error {
	ctx, cancel := s.RequestContext(ctx, s.Timeouts.Request)
	defer cancel()
	err := s.sendAsFollower(ctx, call)
	if fault.CodeOf(err) == fault.Timeout {
		s.CheckNode()
	}
	return err
}

// sendAsFollower sends a request with what proves this follower's site: its pass, or within a site the subject.
func (s *Source) sendAsFollower(ctx context.Context, call api.Call) error {
	id := s.Directory
	inside, err := s.goesInside(ctx, call.Request)
	if err != nil {
		return err
	}
	if inside {
		id = api.Inside(id)
	}
	return api.AsFollower(api.ToHost(s.Link.Talk.Conn(), id), events.RevisionNewest).Send(rpc.WithPass(ctx, s.pass), call)
}

// goesInside reports whether a request must go to [api.Inside]. Within a site, those do that change the follower's
// record, unless the host is of release 0.6.0. The directory may move between nodes of both releases, so the host is
// asked for its level each time, with a query that it refuses only if it would refuse the request too.
func (s *Source) goesInside(ctx context.Context, request api.Spec) (bool, error) {
	switch {
	case s.peer.SameSite && request == source.SyncBegin.Spec:
		host, err := s.check(ctx)
		return host.Level >= events.LevelPasses, err
	case s.peer.SameSite && request == api.PositionReport.Spec:
		host, err := api.PositionLast.Call(ctx, s, api.PositionLastRequest{Follower: s.Follower})
		return host.Level >= events.LevelPasses, err
	}
	return false, nil
}

// CheckNode moves the link to another node of the source's site, if only that reaches the directory's host.
func (s *Source) CheckNode() { s.Link.CheckNode(s.peer, s.Directory, link.CheckInterval) }

// watchNode periodically has the link check that the node to which it is connected still has a quorum in its site. A
// host that is cut off from its site does not know that it was replaced, and keeps sending heads as if all were well.
// watchNode returns when ctx ends, or if the site has no other node to connect to.
func (s *Source) watchNode(ctx context.Context) error {
	for s.Link.HasOtherNodes() && wait.Sleep(ctx, wait.UntilTick(AdmissionInterval)) {
		s.Link.CheckNode(s.peer, "", AdmissionInterval/2)
	}
	return nil
}

// Transferred returns the bytes sent and received over the link since Dial, including those of other directories.
func (s *Source) Transferred() (bytes uint64) { return s.linkBytes() - s.bytesAtDial }

func (s *Source) linkBytes() (bytes uint64) {
	for _, w := range []*link.Wire{s.Link.Talk, s.Link.Bulk} {
		stats := w.Conn().Stats()
		bytes += stats.InBytes + stats.OutBytes
	}
	return bytes
}

// metadataBytesMax limits the encoded list of a source's images, snapshots and layers.
const metadataBytesMax = 256 << 20

type objectID struct {
	layer store.LayerID
	index uint64
}

// fetchStart requests the source's position and metadata, from which a first sync starts.
func (s *Source) fetchStart(ctx context.Context) (store.SyncStart, error) {
	var start store.SyncStart
	request := api.SyncStartRequest{Hold: s.Registration.Hold, PartBytes: s.partBytes()}
	copied, err := fetch(ctx, s, api.SyncStart, request, objectID{}, metadataBytesMax, func(int) {})
	if err == nil {
		start, err = store.DecodeSyncStart(copied.Data)
	}
	if err != nil {
		return start, fmt.Errorf("request the position of site %s: %w", s.Site, err)
	}
	return start, nil
}

// fetchObject requests one object from the source. have is local content that may resemble the object, or is empty. The
// source omits the blocks that equal those in have. onPart is called with the size of each part that arrives.
func (s *Source) fetchObject(ctx context.Context, id objectID, have store.ObjectCopy, onPart func(bytes int)) (store.ObjectCopy, error) {
	request := api.SyncObjectRequest{
		Hold: s.Registration.Hold, Layer: uint32(id.layer), Index: id.index, PartBytes: s.partBytes(), States: true,
	}
	if len(have.Data) > 0 {
		request.Have = source.EncodeBitmap(have.Blocks)
		request.Digests = store.AppendDigests(nil, have.Data)
	}
	return fetch(ctx, s, api.SyncObject, request, id, store.ObjectSizeMax, onPart)
}

// partBytes returns the size of the parts in which objects are requested. That is an eighth of the link's window (the
// bytes that may be in flight), or less under a peer's bandwidth cap.
func (s *Source) partBytes() int {
	size := min(s.Link.Window.Limit()/8, events.ObjectPartBytesMax)
	if rate := s.Link.SyncLane.Rate(); rate > 0 {
		underCap := max(int64(rate/cappedPartsPerSecond), cappedPartBytesMin)
		size = min(size, underCap)
	}
	return int(size)
}

// Under a peer's cap parts are small, so that none occupies the link for long.
const cappedPartsPerSecond, cappedPartBytesMin = 16, 16 << 10

// reserve waits until a part of size bytes may be requested. It waits first for the peer's bandwidth cap, and then for
// room in the link's window, which limits the bytes in flight.
func (s *Source) reserve(ctx context.Context, size int64) error {
	s.throttled.Add(1)
	err := s.Link.SyncLane.Take(ctx, size)
	s.throttled.Add(-1)
	if err != nil {
		return err
	}
	return s.Link.Window.Take(ctx, size)
}

// objectsPerPage returns how many list entries, of about 20 bytes each, fit into partBytes.
func (s *Source) objectsPerPage() int { return s.partBytes() / 20 }

// partTimeout returns how long one part may take to arrive. It grows on a slow link.
func (s *Source) partTimeout() time.Duration {
	wait := s.timeout(s.Timeouts.Fetch)
	if rate := s.Link.Window.Rate(); rate > 0 {
		wait += time.Duration(4 * events.ObjectPartBytesMax / rate * float64(time.Second)) // the time for four parts
	}
	return wait
}

// partsInFlightMax limits the outstanding parts of one object. The link's window may limit them further.
const partsInFlightMax = 16

// fetch requests one object of at most bytesMax bytes from the source, and assembles it from the parts in which it
// arrives. Every part must belong to the object id, which is zero if the request is not for an object of a layer.
// onPart gets the size of each part. Parts are requested as fast as the rate limit and the link's window (its limit of
// bytes in flight) allow.
func fetch[Body any](
	ctx context.Context, s *Source, kind api.SeriesRequest[Body], request Body, id objectID, bytesMax int, onPart func(bytes int),
) (store.ObjectCopy, error) {
	var object store.ObjectCopy
	ctx, cancel := s.bind(ctx)
	defer cancel()

	// Each requested part reserves size bytes of the window, which are given back when it arrives or the fetch ends.
	window := s.Link.Window
	size := int64(s.partBytes())
	if err := s.reserve(ctx, size); err != nil {
		return object, err
	}
	parts, err := kind.Open(api.ToHost(s.Link.Bulk.Conn(), s.Directory), request)
	if err != nil {
		window.Give(size, 0)
		return object, err
	}
	defer func() {
		parts.Close()
		window.Give(size*int64(parts.Pending()), 0)
	}()

	for next := uint32(0); ; next++ {
		part, err := nextPart(ctx, parts, s.partTimeout())
		if err != nil {
			window.Give(size, 0)
			return object, err
		}
		window.Give(size, int64(len(part.Data)))

		if store.LayerID(part.Layer) != id.layer || part.Index != id.index || part.Part != next {
			return object, fault.New(fault.Corrupt, "the source sent part %d of object %d of layer %d instead", part.Part, part.Index, part.Layer)
		}
		if next == 0 {
			object = source.ObjectOf(part)
		}
		object.Data = append(object.Data, part.Data...)
		if len(object.Data) > bytesMax {
			return object, fault.New(fault.Corrupt, "the source sent more than an object can hold")
		}
		onPart(len(part.Data))

		// The peer's bandwidth cap was charged for a full part. Correct that to the bytes that have arrived.
		s.Link.SyncLane.Refund(size - int64(len(part.Data)))
		if err := parts.KeepAlive(func() error { return s.rate.take(ctx, len(part.Data)) }); err != nil {
			return object, err
		}
		if next+1 == part.Parts {
			return object, nil
		}
		remaining := int(part.Parts - next - 1)
		if err := s.requestParts(ctx, parts, remaining, size); err != nil {
			return object, err
		}
	}
}

// requestParts asks for further parts of an object, of which remaining parts of size bytes have yet to arrive. If no
// part is outstanding, it waits until it may request one. It requests more only while the link's window (its limit of
// bytes in flight) has room. Under a rate limit or a peer's bandwidth cap, only one part is outstanding at a time.
func (s *Source) requestParts(ctx context.Context, parts *rpc.Series, remaining int, size int64) error {
	window, inFlightMax := s.Link.Window, partsInFlightMax
	if s.rate.limited() || s.Link.SyncLane.Rate() > 0 {
		inFlightMax = 1
	}
	for parts.Pending() < min(remaining, inFlightMax) {
		if parts.Pending() == 0 {
			if err := parts.KeepAlive(func() error { return s.reserve(ctx, size) }); err != nil {
				return err
			}
		} else if !window.TryTake(size) {
			return nil
		}
		if err := parts.Request(); err != nil {
			return err
		}
	}
	return nil
}

// FetchOutline requests the source's metadata, for a verification.
func (s *Source) FetchOutline(ctx context.Context, site string) (store.Outline, error) {
	var outline store.Outline
	copied, err := fetch(ctx, s, api.VerifyOutline, api.VerifyOutlineRequest{Site: site}, objectID{}, metadataBytesMax, func(int) {})
	if err == nil {
		outline, err = store.DecodeOutline(copied.Data)
	}
	if err != nil {
		return outline, fmt.Errorf("request the metadata of site %s: %w", s.Site, err)
	}
	return outline, nil
}

// nextPart receives and decodes the next part of an object, within timeout.
func nextPart(ctx context.Context, parts *rpc.Series, timeout time.Duration) (*events.ObjectPart, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	data, err := parts.Next(ctx)
	if err != nil {
		return nil, err
	}
	return events.DecodeObjectPart(data)
}
