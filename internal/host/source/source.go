// Package source serves a copy to the other copies of its directory. Followers register, copy its objects and start
// their feeds (source.go), and verify their own copies against it (verify.go, and compat.go for release 0.6.0).
package source

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/memory"
	"tidemark/internal/host"
	"tidemark/internal/host/followers"
	"tidemark/internal/host/repair"
	"tidemark/internal/mirror/feed"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
	"tidemark/internal/store/lineage"
	"tidemark/internal/stream/bus"
)

const (
	// tagsSentMax bounds the tags that a follower starts with: enough to compare chains.
	tagsSentMax = 256
	// tagsPerPage bounds the tags of one reply. Each takes less than 1 KiB.
	tagsPerPage = 256
	// objectsPerPage bounds one page of a list of objects.
	objectsPerPage = 8192
	// partBytesMin is the minimum size of an object's parts, except the last. It bounds their number.
	partBytesMin = 4 << 10
	// copiesMax bounds the objects that one source reads at a time.
	copiesMax = 16
	// impatience is how long a source waits for no repair after one has taken too long. Otherwise an unreachable copy
	// would delay every damaged object.
	impatience = time.Minute
)

// SyncBegin registers a follower at its source.
var SyncBegin = api.OfHost[api.SyncBeginRequest, SyncBeginReply](string(api.SyncBeginName), rpc.Plain)

// SyncJournal reads the source's journal for a follower, which may not ask JetStream. A feed is for following it.
var SyncJournal = api.OfHost[SyncJournalRequest, bus.Excerpt]("sync.journal", rpc.Plain)

// SyncJournalRequest has the arguments of [bus.Log.Excerpt].
type SyncJournalRequest struct {
	Site string `json:"site"` // UUID of the follower's site
	From uint64 `json:"from"`
	To   uint64 `json:"to"`
}

// SyncBeginReply gives a follower its starting point. From then on nothing that it needs is trimmed.
type SyncBeginReply struct {
	Site   string `json:"site"`
	Stream string `json:"stream"` // the directory's journal
	// Disconnected means that the journal no longer retains entries for the follower. It is not admitted and must sync
	// again. The fields below are then unset.
	Disconnected bool `json:"disconnected,omitempty"`
	// Linked is set if the follower sent a tip that this history contains. If it sent one and Linked is unset, the
	// follower may not have been registered.
	Linked bool `json:"linked,omitempty"`
	// Hold is the pin that prevents the source's layers from being merged while the follower copies them. It is zero if
	// the follower does not copy.
	Hold uint64 `json:"hold,omitempty"`
	// Feeds and States are always set. Without them, a follower of release 0.6.0 would use neither feeds nor checksums.
	Feeds  bool `json:"feeds,omitempty"`
	States bool `json:"states,omitempty"`
}

// Server lets followers copy a directory's objects.
type Server struct {
	// Memory bounds the objects that all sources of the process send at a time. It may be nil.
	Memory *memory.Guard
	host.Catalog
	Site     string
	SiteUUID string // the UUID of Site
	Stream   string
	// Users returns [api.SplitSide].Users, which a directory that is being opened does not know. Only a primary has it.
	Users func() (names []string, known bool)
	// Complete reports whether the copy's content matches its versions. After a crash its files may be ahead of them until
	// it has replayed what it had applied before.
	Complete   func() bool
	Followers  Followers
	Compaction *host.Compaction
	// OnContact is called for each follower that registers or checks whether it may follow. It may be nil.
	OnContact func(follower string)
	// OnCompared is called for each site that asks for the history, with its UUID. It may be nil.
	OnCompared func(site string)
	// OnCopied is called when a follower has copied all layers. It may be nil.
	OnCopied func()
	// FullDisk names a local disk that is too full for the copy to follow. It may be nil.
	FullDisk func() string
	// Log is the directory's journal, and Feed sends it to followers.
	Log  *bus.Log
	Feed *feed.Journal

	// Senders checks the site that a request states.
	Senders *followers.Tracker
}

// New returns the server of a copy's followers. complete becomes [Server.Complete].
func New(c *host.Copy, complete func() bool) Server {
	s := c.Dir.Service
	return Server{
		Catalog: c.Catalog(), Site: s.Node.Site.Name, SiteUUID: s.Node.Site.UUID, Stream: c.Journal.Name(), Complete: complete,
		Followers: Admission{Service: s, Applier: c.Applier}, Compaction: c.Compaction, Feed: c.Heads.Journal(),
		Memory: s.Memory, Log: c.Journal, Senders: s.Followers,
	}
}

// Followers admits and tracks the followers of a site's directories.
type Followers interface {
	// Admit returns an error if a site may not follow the directories of a pool.
	Admit(pool, site string) error
	// Disconnected reports whether a directory's journal no longer retains entries for a follower.
	Disconnected(id events.DirectoryID, follower string) bool
	// Register records a follower before anything that it needs can be trimmed. It returns [applier.ErrTrimmed] if that
	// has already happened.
	Register(ctx context.Context, f events.PositionCommitted) error
}

// Handlers returns the handlers of HistoryRead, the sync requests and the verify requests.
func (s Server) Handlers() []rpc.Handler {
	copying := objectSender{source: s, slots: make(chan struct{}, copiesMax)}
	handlers := []rpc.Handler{
		api.SyncCheck.Handle(s.ID, s.check),
		api.HistoryRead.Handle(s.ID, func(ctx context.Context, r api.HistoryRequest) (api.History, error) {
			if s.OnCompared != nil {
				s.OnCompared(r.Site)
			}
			return s.history(ctx, r)
		}),
		api.SyncEnd.Handle(s.ID, func(_ context.Context, r api.SyncEndRequest) (api.Nothing, error) {
			s.Compaction.Unpin(r.Hold)
			if s.OnCopied != nil {
				s.OnCopied()
			}
			return api.Nothing{}, nil
		}),
		api.SyncObjects.Handle(s.ID, s.objects),
		api.SyncStart.Handle(s.ID, s.start),
		api.SyncObject.Handle(s.ID, copying.send),
		api.SyncFeed.Handle(s.ID, s.feed),
		SyncJournal.Handle(s.ID, s.excerpt),
	}
	return slices.Concat(handlers, followers.HandleBoth(SyncBegin, s.ID, s.begin), s.verifyHandlers())
}

// excerpt serves [SyncJournal].
func (s Server) excerpt(ctx context.Context, r SyncJournalRequest) (bus.Excerpt, error) {
	if err := s.Followers.Admit(s.Name.Pool, r.Site); err != nil {
		return bus.Excerpt{}, err
	}
	return s.Log.Excerpt(ctx, r.From, r.To)
}

// feed serves [api.SyncFeed]. A feed counts as contact with its follower, so the sender must be that follower's site.
func (s Server) feed(ctx context.Context, r api.FeedRequest) (api.FeedReply, error) {
	if err := s.Senders.CheckFollower(ctx, s.Name.Pool, s.ID, r.Site, r.Follower); err != nil {
		return api.FeedReply{}, err
	}
	if err := s.checkRevision(ctx); err != nil { // the follower may have registered before this site was upgraded
		return api.FeedReply{}, err
	}
	reply, err := s.Feed.Start(ctx, r, s.Store.Applied())
	reply.States = true
	return reply, err
}

// begin serves [SyncBegin]: it registers a follower, so that the journal retains the entries that the follower needs.
// If the follower will copy objects, begin also pins the layers, which keeps them from being merged.
//
// Two refusals are shown in the reply, and not as errors. Linked is unset if this history does not contain the end of
// the follower's history (r.Tip). Disconnected is set if the journal no longer retains the entries after the follower's
// mark.
func (s Server) begin(ctx context.Context, r api.SyncBeginRequest) (SyncBeginReply, error) {
	if err := events.CheckName(r.Follower); err != nil {
		return SyncBeginReply{}, fault.New(fault.Usage, "client: %w", err)
	}
	if err := s.Followers.Admit(s.Name.Pool, r.Site); err != nil {
		return SyncBeginReply{}, err
	}
	if err := s.Senders.CheckReporter(ctx, s.Name.Pool, s.ID, r.Site, r.Follower); err != nil {
		return SyncBeginReply{}, err
	}
	if err := s.checkRevision(ctx); err != nil {
		return SyncBeginReply{}, err
	}

	resumes := r.Mark != (events.Mark{}) // otherwise the follower starts empty
	if r.Tip != nil && !containsTip(host.HistoryOf(s.Store), *r.Tip) {
		return SyncBeginReply{Site: s.Site, Stream: s.Stream}, nil
	}
	if resumes && s.Followers.Disconnected(s.ID, r.Follower) {
		return SyncBeginReply{Site: s.Site, Stream: s.Stream, Disconnected: true}, nil
	}
	if !s.Complete() {
		return SyncBeginReply{}, fault.New(fault.NotReady, "the copy of %s at site %s is not complete yet", s.Name, s.Site)
	}

	// An empty follower is registered at this store's commit position. The mark from which it later replays is at or
	// after that position, so the journal still has it.
	mark := r.Mark
	if !resumes {
		mark, _ = s.Store.Committed()
	}
	err := s.Followers.Register(ctx, events.PositionCommitted{
		Directory: s.ID, Client: r.Follower, Site: r.Site, Mark: mark, Reads: rpc.Reads(ctx), Copying: r.Copying,
	})
	switch {
	case errors.Is(err, applier.ErrTrimmed) && resumes:
		return SyncBeginReply{Site: s.Site, Stream: s.Stream, Disconnected: true}, nil
	case err != nil:
		return SyncBeginReply{}, err
	}

	if s.OnContact != nil {
		s.OnContact(r.Follower)
	}
	reply := SyncBeginReply{Site: s.Site, Stream: s.Stream, Linked: r.Tip != nil, Feeds: true, States: true}
	if r.Copying {
		reply.Hold = s.Compaction.Pin()
	}
	return reply, nil
}

// start serves [api.SyncStart]: it sends the metadata of this copy's store to an empty follower. The follower then
// copies the objects of the layers that the metadata list, and replays the journal from the mark that they give. r.Hold
// is the follower's pin, which keeps the layers from being merged meanwhile.
func (s Server) start(_ context.Context, r api.SyncStartRequest, send func([]byte) error) error {
	if err := s.Compaction.Renew(r.Hold); err != nil {
		return err
	}
	start, err := s.Store.SyncStart()
	if err != nil {
		return err
	}
	start.Tags = start.Tags[max(0, len(start.Tags)-tagsSentMax):]
	data, err := json.Marshal(start)
	if err != nil {
		return err
	}
	return sendParts(api.SyncObjectRequest{PartBytes: r.PartBytes}, store.ObjectCopy{Data: data}, send)
}

// check serves [api.SyncCheck]: it tells a follower whether it may still follow.
func (s Server) check(ctx context.Context, r api.SyncCheckRequest) (api.SyncCheckReply, error) {
	if err := s.Followers.Admit(s.Name.Pool, r.Site); err != nil {
		return api.SyncCheckReply{}, err
	}
	if err := s.Senders.CheckFollower(ctx, s.Name.Pool, s.ID, r.Site, r.Follower); err != nil {
		return api.SyncCheckReply{}, err
	}
	if s.OnContact != nil {
		s.OnContact(r.Follower)
	}
	reply := api.SyncCheckReply{Disconnected: s.Followers.Disconnected(s.ID, r.Follower), Level: events.LevelNewest}
	// A follower at this site is a standby. If it takes over, it must know which resync requests are done.
	if r.Site == s.SiteUUID {
		reply.Resynced = s.Store.Resynced()
	}
	return reply, nil
}

// objects serves [api.SyncObjects] with one page of the list of a layer's objects, for a follower that copies the
// layer. It also renews r.Hold, the follower's pin that keeps the layers from being merged.
func (s Server) objects(_ context.Context, r api.SyncObjectsRequest) (api.SyncObjectsReply, error) {
	if err := s.Compaction.Renew(r.Hold); err != nil {
		return api.SyncObjectsReply{}, err
	}
	objects, err := s.Store.Reader().LayerObjects(store.LayerID(r.Layer))
	if err != nil {
		return api.SyncObjectsReply{}, err
	}
	most := objectsPerPage
	if r.Most > 0 {
		most = min(r.Most, most)
	}
	reply := api.SyncObjectsReply{Objects: []uint64{}, AtLeast: s.Store.Applied().Position}
	for index, bytes := range objects {
		if index < r.From {
			continue
		}
		if len(reply.Objects) == most {
			reply.Next = index
			break
		}
		reply.Objects = append(reply.Objects, index)
		reply.Bytes = append(reply.Bytes, bytes)
	}
	if r.Imprints {
		err = s.addFingerprints(store.LayerID(r.Layer), &reply)
	}
	return reply, err
}

// addFingerprints adds each object's version and bitmap digests to a list of objects.
func (s Server) addFingerprints(layer store.LayerID, reply *api.SyncObjectsReply) error {
	for _, index := range reply.Objects {
		o, err := s.Store.Reader().FingerprintObject(layer, index)
		if err != nil {
			return err
		}
		reply.Versions = append(reply.Versions, uint64(o.Version))
		reply.Bitmaps = append(reply.Bitmaps, o.Bitmaps[:]...)
	}
	return nil
}

// objectSender sends objects, a bounded number at a time, from reused buffers.
type objectSender struct {
	source  Server
	slots   chan struct{}
	buffers sync.Pool
	// impatientUntil is the time, in Unix nanoseconds, until which bad blocks are sent without waiting for their repair.
	impatientUntil atomic.Int64
}

// send serves [api.SyncObject]: it reads one object, and sends it without the blocks that the follower already has. It
// also renews r.Hold, the follower's pin that keeps the layers from being merged.
func (s *objectSender) send(ctx context.Context, r api.SyncObjectRequest, send func([]byte) error) error {
	select {
	case s.slots <- struct{}{}:
		defer func() { <-s.slots }()
	case <-ctx.Done():
		return ctx.Err()
	}
	turn, err := s.source.Memory.Turns(memory.SendObject).Take(ctx)
	if err != nil {
		return err
	}
	defer turn.End()
	if err := s.source.Compaction.Renew(r.Hold); err != nil {
		return err
	}

	buf, ok := s.buffers.Get().(*[]byte)
	if !ok {
		buf = new([]byte)
	}
	defer s.buffers.Put(buf)
	object, err := s.read(ctx, r, *buf)
	if errors.Is(err, store.ErrNotFound) {
		return fault.New(fault.NotFound, "%w", err)
	}
	if err != nil {
		return err
	}
	*buf = object.Data[:0]
	if len(r.Have) > 0 {
		object.OmitKnown(DecodeBitmap(r.Have), r.Digests)
	}
	return sendParts(r, object, func(part []byte) error {
		// Much time may pass between parts, so each part renews the pin. If that fails, the next request gets the error.
		_ = s.source.Compaction.Renew(r.Hold)
		return send(part)
	})
}

// read reads an object for a follower, and first tries to repair its bad blocks. Blocks that stay bad are marked as bad
// in the result.
func (s *objectSender) read(ctx context.Context, r api.SyncObjectRequest, buf []byte) (store.ObjectCopy, error) {
	st := s.source.Store
	layer := store.LayerID(r.Layer)
	object, err := st.Reader().CopyObject(layer, r.Index, buf)
	if err != nil || object.Bad == nil {
		return object, err
	}
	// During the recovery from a crash, the blocks may be only half written, and the replay may still complete them.
	if st.Recovering() {
		return object, fault.New(fault.NotReady, "the copy of %s at site %s is not complete yet", s.source.Name, s.source.Site)
	}
	if s.repair(ctx, store.Damage{Layer: layer, Index: r.Index, Blocks: object.Bad}) {
		return st.Reader().CopyObject(layer, r.Index, object.Data)
	}
	return object, nil
}

// repair tries to repair the bad blocks of an object that a follower has requested. cured is true if some blocks are no
// longer bad, so that another read is worthwhile. After a repair has timed out, it waits for no repair for a while
// (impatience), because an unreachable copy would otherwise delay every damaged object.
func (s *objectSender) repair(ctx context.Context, suspect store.Damage) (cured bool) {
	limit := host.RepairWait
	if time.Now().UnixNano() < s.impatientUntil.Load() {
		limit = 0
	}
	cured, err := s.source.TryRepair(ctx, limit, suspect)
	if limit > 0 && errors.Is(err, context.DeadlineExceeded) {
		s.impatientUntil.Store(time.Now().Add(impatience).UnixNano())
	}
	return cured
}

// sendParts sends an object in at least one [events.ObjectPart]. Only the first part carries the bitmaps.
func sendParts(r api.SyncObjectRequest, object store.ObjectCopy, send func([]byte) error) error {
	partBytes := events.ObjectPartBytesMax
	if r.PartBytes > 0 {
		partBytes = min(max(r.PartBytes, partBytesMin), partBytes)
	}
	parts := max(1, (len(object.Data)+partBytes-1)/partBytes)
	for part := range parts {
		start := part * partBytes
		end := min(len(object.Data), start+partBytes)
		message := events.ObjectPart{
			Layer: r.Layer, Index: r.Index, Version: object.Version, AtLeast: object.AtLeast, AtMost: object.AtMost,
			Part: uint32(part), Parts: uint32(parts), Data: object.Data[start:end],
		}
		if part == 0 {
			message.Blocks = EncodeBitmap(object.Blocks)
			message.Hidden = EncodeBitmap(object.Hidden)
			message.Same = EncodeBitmap(object.Same)
			message.Good = EncodeBitmap(object.Good)
			message.Bad = EncodeBitmap(object.Bad)
			message.Expected = object.Expected
		}
		if err := send(message.Encode()); err != nil {
			return err
		}
	}
	return nil
}

// ObjectOf returns the object that the first of its parts describes, without data.
func ObjectOf(first *events.ObjectPart) store.ObjectCopy {
	return store.ObjectCopy{
		Version: first.Version, AtLeast: first.AtLeast, AtMost: first.AtMost,
		Blocks: DecodeBitmap(first.Blocks), Hidden: DecodeBitmap(first.Hidden), Same: DecodeBitmap(first.Same),
		Good: DecodeBitmap(first.Good), Bad: DecodeBitmap(first.Bad), Expected: slices.Clone(first.Expected),
	}
}

// EncodeBitmap returns the wire form of a bitmap of blocks.
func EncodeBitmap(words []uint64) []byte {
	if words == nil {
		return nil
	}
	b := make([]byte, 0, 8*len(words))
	for _, word := range words {
		b = binary.LittleEndian.AppendUint64(b, word)
	}
	return b
}

// DecodeBitmap is the inverse of [EncodeBitmap]. It returns nil for an empty bitmap.
func DecodeBitmap(b []byte) []uint64 {
	words := slices.Grow([]uint64(nil), len(b)/8)
	for ; len(b) >= 8; b = b[8:] {
		words = append(words, binary.LittleEndian.Uint64(b))
	}
	return words
}

// checkRevision returns an error if the sender of a request cannot read all entries. It would take them for damage.
func (s Server) checkRevision(ctx context.Context) error {
	if rpc.Reads(ctx) < events.RevisionNewest {
		return fault.New(fault.NotReady, "this site's version of Tidemark is too old to follow site %s: "+
			"upgrade it through 0.6.0, or with everything stopped", s.Site)
	}
	return nil
}

// history serves [api.HistoryRead] with the newest page of the requested tags of this copy's history. If r.Changed is
// set, the reply also says what uses the directory here, and what was written after r.Since, for the description of a
// split brain.
func (s Server) history(ctx context.Context, r api.HistoryRequest) (api.History, error) {
	if err := s.Followers.Admit(s.Name.Pool, r.Site); err != nil {
		return api.History{}, err
	}
	id, tags, end := s.Store.History()
	reply := api.History{History: id, End: end, Now: events.InstantOf(time.Now()), Level: events.LevelNewest}
	if s.FullDisk != nil {
		reply.FullDisk = s.FullDisk()
	}

	tags = tagsSince(tags, r.Known)
	if r.Below > 0 {
		tags = slices.DeleteFunc(tags, func(t events.TagClaimed) bool { return t.Tag >= r.Below })
	}
	first := max(0, len(tags)-tagsPerPage)
	reply.Tags = tags[first:]
	reply.More = first > 0

	scans := r.Changed && r.Since != api.AfterAll
	if scans {
		reply.Objects = s.Store.ChangedSince(r.Since)
	}
	if r.Changed && s.Users != nil {
		reply.Users, reply.UsersKnown = s.Users()
	}
	if scans && s.Log != nil {
		reply.Writes = host.WritesSince(ctx, s.Store, s.Log, r.Since)
	}
	return reply, nil
}

// tagsSince returns the tags from the claim whose mark is known onwards. It returns all tags if no claim has that mark.
func tagsSince(tags []events.TagClaimed, known events.Mark) []events.TagClaimed {
	for i, t := range tags {
		if t.Mark.Same(known) {
			return tags[i:]
		}
	}
	return tags
}

// Admission registers the followers of one directory, while its applier is not trimming the journal.
type Admission struct {
	*host.Service
	Applier *applier.Applier
}

// Register records a follower at f.Mark. No trim can run between the check and the registration. If the journal does
// not reach back that far, it returns [applier.ErrTrimmed] and retains nothing for the follower.
func (a Admission) Register(ctx context.Context, f events.PositionCommitted) error {
	return a.Applier.BetweenTrims(ctx, func(begins events.Position) error {
		if begins > f.Mark.Position {
			return fault.New(fault.NotReady, "the journal begins at %v: %w: %v", begins, applier.ErrTrimmed, f.Mark.Position)
		}
		return a.Service.Register(ctx, f)
	})
}

// containsTip reports whether a history is known to contain the end of another.
func containsTip(h lineage.History, tip api.Tip) bool {
	return h.Covers(lineage.History{ID: tip.History, Tags: []events.TagClaimed{tip.Claim}, End: tip.End})
}

// ComparisonHandlers returns the handlers with which every copy, including a standby, answers the requests that other
// copies send to repair or compare their blocks. complete reports whether the copy's content matches its versions,
// which after a crash is true only once it has replayed its journal.
func ComparisonHandlers(c *host.Copy, complete func() bool) []rpc.Handler {
	d, s := c.Dir, c.Dir.Service
	admit := func(site string) error {
		if d.IsStandby() && site != s.Node.Site.UUID {
			return fault.New(fault.Denied, "a standby serves only its own site: ask the host of %s", d.Name)
		}
		if err := s.Admit(d.Name.Pool, site); err != nil {
			return err
		}
		if !complete() {
			return fault.New(fault.NotReady, "its copy is not complete yet")
		}
		return nil
	}
	handlers := repair.Handlers(c.Store.Integrity(), c.Repairs.Others, admit)
	if d.IsStandby() { // an owner serves this to its followers anyway
		source := Server{Catalog: c.Catalog(), Followers: Admission{Service: s}}
		handlers = append(handlers, api.HistoryRead.Handle(d.ID, source.history))
	}
	return handlers
}
