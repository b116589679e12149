package host

import (
	"context"
	"errors"
	"reflect"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/host/ages"
	"tidemark/internal/host/followers"
	"tidemark/internal/host/guests"
	"tidemark/internal/host/repair"
	"tidemark/internal/mirror/feed"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
)

// Copy is one opening of a directory's copy: a store, the journal that feeds it, and the applier between the two. It is
// used inside [applier.Applier.RunWhile] and closed afterwards.
type Copy struct {
	Dir     *Directory
	Store   *store.Store
	Journal *bus.Log
	Applier *applier.Applier
	Repairs *repair.Repairer
	Ages    *ages.Counter
	// Heads is set only by [Open], because other copies have no followers. Compaction is nil for a staging copy.
	Heads      *Heads
	Compaction *Compaction
	Holds      *JournalHolds // set only by [Open]
	Conflicts  *Conflicts    // nil before [Copy.OpenConflicts]
	Features   Features      // set by the role, before anything describes the copy

	admit    func() error // see [OpenOptions]; it may be nil
	borrowed bool
	staging  bool // the copy is being filled next to the node's copy, as background work
	ended    chan struct{}
	probe    diskProbe
}

// OpenOptions are the parts of [Open] that differ by role.
type OpenOptions struct {
	Store   func(context.Context) (*store.Store, error)
	Journal func(context.Context, *store.Store) (*bus.Log, error)
	// Applier is completed as described at [NewCopy]. Open also sets its TrimBelow, Mirrored and History.
	Applier applier.Config
	// Primary returns the UUID of the other site that is primary, if one is known. The journal retains nothing for that
	// site. It may be nil.
	Primary func() string
	// Compactable reports whether layers may be merged. If it is nil, they may be as soon as [Copy.Maintain] runs.
	Compactable func() bool
	// Needed returns the position after which this node needs the journal for more than the copy. It may be nil.
	Needed func() events.Position
	// Admit returns [bus.ErrFull] while [Copy.Accept] must wait with entries, although the disk has space. It may be nil.
	Admit func() error
}

// Open opens the node's copy of a directory together with this site's journal, which other copies may follow. If a
// resync has filled a staging copy and has decided to switch to it, the staging copy first replaces the node's copy.
func Open(ctx context.Context, d *Directory, o OpenOptions) (*Copy, error) {
	s := d.Service
	if err := s.Replace(d.ID, d.Name); err != nil {
		return nil, err
	}
	st, err := o.Store(ctx)
	if err != nil {
		return nil, err
	}
	if err := store.DropFork(s.FS, d.Folder()); err != nil { // a fork left by a restore would keep files shared
		return nil, errors.Join(err, st.Close())
	}
	journal, err := o.Journal(ctx, st)
	if err != nil {
		return nil, errors.Join(err, st.Close())
	}

	primary, compactable := o.Primary, o.Compactable
	holds := &JournalHolds{journal: journal}
	o.Applier.TrimBelow = func() events.Position {
		// The journal keeps the entries that this node, a feature's hold or a follower still needs. Followers at the
		// primary's site do not count. Everything is the greatest position, and allows all entries to be trimmed.
		needed, primarySite := applier.Everything, ""
		if o.Needed != nil {
			needed = o.Needed()
		}
		if primary != nil {
			primarySite = primary()
		}
		bytes, limit := journal.Size()
		held := holds.needed(bytes, limit, func() bool { return s.Space.Check(diskspace.Background) != nil })
		return min(needed, held, s.Followers.Needed(d.ID, d.Name.Pool, primarySite))
	}
	o.Applier.Mirrored = func() bool { return primary != nil || s.Followers.FollowedElsewhere(d.ID) }
	o.Applier.History = func() (events.Position, uint64) { return keptFrom(st) }

	c := newListedCopy(d, st, journal, o.Applier, true)
	c.admit = o.Admit
	c.Holds = holds
	c.Heads = openHeads(d, journal)
	c.Compaction = NewCompaction(st.Compactor(), func() bool {
		return (compactable == nil || compactable()) && s.Space.Check(diskspace.Recovery) == nil
	})
	c.Compaction.wakeup = d.Wakeup
	return c, nil
}

// NewCopy returns a copy that has its own journal, and that no other copy follows. It fills in the store, journal,
// logger and wake-up signal of cfg, and whether the safe mark is recorded.
func NewCopy(d *Directory, st *store.Store, journal *bus.Log, cfg applier.Config) *Copy {
	return newListedCopy(d, st, journal, cfg, false)
}

// newListedCopy assembles a copy, and adds it to the service's list of open copies. mirrored is true if the store's
// content also exists in other copies, from which bad blocks can be repaired.
func newListedCopy(d *Directory, st *store.Store, journal *bus.Log, cfg applier.Config, mirrored bool) *Copy {
	// A relaxed journal may lose messages in a power cut, so the store must not record how far it was safe.
	cfg.Lossy = d.Service.Durability == bus.Relaxed
	cfg.RecordSafe = !cfg.Lossy
	c := assemble(d, st, journal, cfg, mirrored)
	d.Service.open.add(c)
	return c
}

// Borrow returns a staging copy that has no journal of its own. The staging copy borrows the journal of another copy,
// at any site: it reads that journal, but never appends to it or trims it. After a crash, it replays from the borrowed
// journal, so it must be registered as a follower of that journal. committed is called after each checkpoint, to report
// the commit position.
func Borrow(d *Directory, st *store.Store, journal *bus.Log, committed func(context.Context, events.Mark) error) *Copy {
	c := assemble(d, st, journal, applier.Config{Account: d.Service.Space.Account(), OnCommit: committed}, false)
	c.borrowed = true
	c.staging = true
	return c
}

// NewStandbyCopy returns a standby's permanent copy. The copy has no journal of its own, but reads the owner's journal
// (see [Borrow]). It is compacted and records how far the journal is safe, as an owner's copy does, because the standby
// may take over with these files. cfg is completed as described at [NewCopy].
func NewStandbyCopy(d *Directory, st *store.Store, journal *bus.Log, cfg applier.Config) *Copy {
	cfg.Batched = true
	c := newListedCopy(d, st, journal, cfg, true)
	c.borrowed = true
	d.Service.open.add(c)
	c.Compaction = NewCompaction(st.Compactor(), func() bool { return d.Service.Space.Check(diskspace.Recovery) == nil })
	c.Compaction.wakeup = d.Wakeup
	return c
}

// assemble builds a copy around an open store and journal, and completes the applier's cfg. Each applied message is
// then counted as load on the node, to which jobs yield, and is recorded in [Copy.Ages]. mirrored is true if the
// store's content also exists in other copies, from which bad blocks can be repaired.
func assemble(d *Directory, st *store.Store, journal *bus.Log, cfg applier.Config, mirrored bool) *Copy {
	cfg.Store = st
	cfg.Log = journal
	cfg.Logger = d.Log
	cfg.Signal = d.Wakeup
	cfg.Group = d.Service.checkpoints

	applied, load := cfg.OnApplied, d.Service.Load
	counter := ages.Open(d.Service.FS, st.Folder(), st.Applied(), d.Log)
	cfg.OnApplied = func(m events.JournalMessage) {
		load.Use()
		counter.Applied(m.Ends())
		if applied != nil {
			applied(m)
		}
	}

	if lost := st.LostChecksums(); len(lost) > 0 {
		d.Log.Error("files of checksums are missing; their blocks are unproven until the next scrub", "folder", st.Folder(), "files", lost)
	}
	st.Compactor().KeepWithin(d.Service.Space)
	return &Copy{
		Dir: d, Store: st, Journal: journal, Applier: applier.New(cfg), Repairs: d.newRepairer(st, mirrored),
		Ages: counter, ended: make(chan struct{}),
	}
}

// Borrowed reports whether the copy only reads another copy's journal; see [Borrow].
func (c *Copy) Borrowed() bool { return c.borrowed }

// OpenConflicts sets c.Conflicts. It opens the directory's earlier copies that resyncs have replaced but not deleted,
// and has the service watch their files.
func (c *Copy) OpenConflicts() {
	conflicts := OpenConflicts(c.Dir.Service.FS, c.Dir.Folder(), c.Dir.Log)
	for _, kept := range conflicts.replaced {
		c.Dir.Service.WatchFiles(kept.store)
	}
	c.Conflicts = conflicts
	c.Dir.Service.open.add(c)
}

// CatchUp applies the journal to the store, up to its current end.
func (c *Copy) CatchUp(ctx context.Context) error {
	if err := c.Applier.Replay(ctx); err != nil {
		return err
	}
	return c.Applier.Drain(ctx)
}

// AmendHead adds role-specific fields to a head.
type AmendHead func(head *events.HeadAdvanced, now time.Time)

// Maintain starts goroutines in group that publish heads, compact, and repair and report damage, until ctx ends.
func (c *Copy) Maintain(ctx context.Context, group *errgroup.Group, amend AmendHead) {
	group.Go(func() error {
		send := func(marks applier.Marks, moved bool) time.Duration { return c.sendHead(marks, moved, amend) }
		return c.Applier.PublishHeads(ctx, send)
	})
	group.Go(func() error { return c.Compaction.Run(ctx) })
	group.Go(func() error { return c.Repairs.Run(ctx) })
	group.Go(func() error { return c.Dir.Damage().Run(ctx, c.Store) })
}

// SendHead publishes the head once, for a copy on which [Copy.Maintain] does not run.
func (c *Copy) SendHead(amend AmendHead) { c.sendHead(c.Applier.Marks(), true, amend) }

// sendHead publishes the head, which tells followers how far the journal is logged and safe. The head includes entries
// that a delayed replica has not applied yet, because the delay is local to this site. moved is true if the journal has
// advanced since the last call. It returns the delay before the next call, or zero if none is needed until a wake-up.
func (c *Copy) sendHead(marks applier.Marks, moved bool, amend AmendHead) (again time.Duration) {
	again, err := c.Heads.publish(c.Applier.LastSequence(), moved, func() *events.HeadAdvanced {
		now := time.Now()
		head := &events.HeadAdvanced{
			Directory: c.Dir.ID, Logged: marks.Logged, Safe: marks.Safe, At: events.InstantOf(now), Reads: events.RevisionNewest,
		}
		amend(head, now)
		return head
	})
	if err != nil {
		c.Dir.Log.Debug("head not sent", "error", err)
	}
	return again
}

// Catalog describes the copy's images and its conflicts.
func (c *Copy) Catalog() Catalog {
	return Catalog{ID: c.Dir.ID, Name: c.Dir.Name, Store: c.Store, Repairs: c.Repairs, Conflicts: c.Conflicts}
}

// Reports returns the receiver of the position reports that followers at other sites send. started, which may be nil,
// is called when a follower reports changed [events.HistoryStarts].
func (c *Copy) Reports(started func()) followers.Reports {
	s := c.Dir.Service
	return followers.Reports{
		Bus: s.Bus, Site: s.Node.Site.UUID, Pool: c.Dir.Name.Pool, Directory: c.Dir.ID, Followers: s.Followers, Started: started,
	}
}

// Describe fills in the fields of s that concern the copy, its journal and its features. All marks are from the same
// instant.
func (c *Copy) Describe(s *api.Status) {
	marks := c.Applier.Marks()
	s.Position = marks.Logged
	s.Safe = marks.Safe
	s.Applied = marks.Applied
	s.Committed = marks.Committed
	s.Stream = c.Journal.Name()
	s.History = c.Store.Identity().History
	s.Bytes, s.BytesLimit = c.Journal.Size()
	s.Since = c.Journal.Since()
	s.Damage = c.Damage()

	s.Contents = &api.Contents{}
	s.Contents.Images, s.Contents.Snapshots, s.Contents.Size = c.Store.Count()
	// Of the images' newest snapshots, the status shows the oldest.
	oldest, without := c.Store.LastSnapshots()
	s.Contents.WithoutSnapshot = without
	if made, known := c.Ages.Date(oldest.Position, oldest.Time); known {
		s.Contents.LastSnapshot = made
	}

	s.Guest = api.GuestStatus{}
	if record, ok := c.Store.Lookup(api.GuestImage); ok {
		stored := guests.StoredIn(record.Metadata(), c.Dir.Name, s.Role)
		s.Guest = c.Dir.Guests.Status(stored, s.Role, time.Now())
	}

	AddConflicts(s, c.Conflicts.keptByResync())
	for _, schedule := range c.Store.Schedules().Schedules {
		s.Schedules = append(s.Schedules, c.DescribeSchedule(schedule))
	}
	for _, f := range c.Features {
		if f.Describe != nil {
			f.Describe(s)
		}
	}
}

// DescribeSchedule describes a snapshot schedule: its settings, the number of its snapshots and the age of the newest.
// It fills in only the fields that every copy knows, whatever its role.
func (c *Copy) DescribeSchedule(s store.Schedule) api.Schedule {
	out := api.Schedule{Name: s.Name, Directory: c.Dir.Name.String(), Tree: s.Tree, ScheduleSettings: s.Settings}
	var newest events.SnapshotID
	for _, taken := range c.Store.Schedules().Snapshots {
		if taken.Schedule == s.Name {
			out.Snapshots++
			out.LastSnapshot = taken.Name
			out.LastTaken = taken.Created
			newest = taken.IDs[0]
		}
	}
	if out.Snapshots > 0 {
		made, known := out.LastTaken, true
		// The snapshot's timestamp may come from a wrong clock, so check it against the copy's own running time.
		if at, exists := c.Store.SnapshotPosition(newest); exists {
			made, known = c.Ages.Date(at, made)
		}
		out.AgeSeconds = max(0, time.Since(made.Time()).Seconds())
		out.AgeUnknown = !known
	}
	return out
}

// End signals to the copy's clients that it no longer serves them. It is called at most once.
func (c *Copy) End() {
	close(c.ended)
	c.Repairs.Stop()
}

// Ended is closed by [Copy.End].
func (c *Copy) Ended() <-chan struct{} { return c.ended }

// Close closes the store. Followers can read the journal for a little longer.
func (c *Copy) Close() error {
	c.Repairs.Close()
	c.Dir.Service.open.remove(c)
	if c.Heads != nil {
		c.Heads.Journal().Close()
	}
	return errors.Join(c.Conflicts.Close(), c.Store.Close())
}

// Message is a message of another copy's journal.
type Message struct {
	Decoded  events.JournalMessage
	Data     []byte
	Sequence uint64 // in that journal
}

// WhileFull retries store for as long as it returns [bus.ErrFull], or until ctx ends.
type WhileFull func(ctx context.Context, store func() error) error

// Accept appends the next message of the copy's history to the copy's journal, and passes the message to the applier.
// The message is then logged, and survives a crash of this process. A copy that borrows another copy's journal
// ([Borrow]) appends nothing, because that journal already has the message. If the disk is full, Accept calls
// whileFull, which repeats the attempt until there is space.
func (c *Copy) Accept(ctx context.Context, m Message, whileFull WhileFull) error {
	if err := c.Applier.Reserve(ctx, len(m.Data)); err != nil {
		return err
	}
	defer c.Applier.Release(len(m.Data))
	if b, ok := m.Decoded.(*events.Batch); ok {
		grows := c.Store.Growth(b.Entries...)
		c.Applier.AddGrowth(grows)
		defer c.Applier.AddGrowth(-grows)
	}
	if err := c.tryAccept(ctx, m); !errors.Is(err, bus.ErrFull) { // allocates no closure while there is space
		return err
	}
	return whileFull(ctx, func() error { return c.tryAccept(ctx, m) })
}

// CheckStagingSpace returns [bus.ErrFull] if this is a staging copy and the disk has too little space for background
// work. It asks for no further bytes, because the applier has already accounted for the messages that were passed to
// it.
func (c *Copy) CheckStagingSpace() error {
	if !c.staging {
		return nil
	}
	return c.Dir.Service.Space.FitsBackground(0)
}

// tryAccept makes one attempt to append a message to the copy's journal and to pass it to the applier. It returns
// [bus.ErrFull] if the message must wait for space. If the copy borrows another copy's journal, nothing is appended.
func (c *Copy) tryAccept(ctx context.Context, m Message) (err error) {
	sequence := m.Sequence
	switch {
	case c.staging && spaceClassOf(m.Decoded) == diskspace.Release: // the message carries data
		err = c.CheckStagingSpace()
	// Nothing is appended to a borrowed journal, but applying the message still takes disk space.
	case c.borrowed:
		err = c.Dir.Service.Space.Check(spaceClassOf(m.Decoded))
	default:
		sequence, err = c.append(ctx, m)
	}
	if err == nil {
		c.Applier.Logged(m.Decoded, sequence, len(m.Data))
	}
	return err
}

// append appends a message to the copy's own journal, and returns its sequence there. It returns [bus.ErrFull] if space
// is short, or if [OpenOptions].Admit wants entries to wait. A claim never waits for Admit.
func (c *Copy) append(ctx context.Context, m Message) (sequence uint64, err error) {
	if err := c.Journal.CheckSpace(spaceClassOf(m.Decoded), c.Applier.Reserved()); err != nil {
		return 0, err
	}
	subject := events.EntriesSubject
	if _, isTag := m.Decoded.(*events.TagClaimed); isTag {
		subject = events.TagSubject
	} else if c.admit != nil {
		if err := c.admit(); err != nil {
			return 0, err
		}
	}
	return c.Journal.Append(ctx, subject(c.Dir.Service.Node.Site.Name, c.Dir.ID), m.Data, c.Applier.LastSequence())
}

// spaceClassOf returns the space class of a replicated message, which decides how much of the disk's reserve the
// message may use. A message with data gets Release, and any other message gets Admitted, which is refused even later.
//
// Both classes may use more of the reserve than the owner's write could. Of two equal disks, the replica's may be the
// fuller. If the replica stopped at this message, it would never reach the later entries that free space.
func spaceClassOf(m events.JournalMessage) diskspace.Use {
	batch, ok := m.(*events.Batch)
	if ok && slices.ContainsFunc(batch.Entries, carriesData) {
		return diskspace.Release
	}
	return diskspace.Admitted
}

func carriesData(e events.Entry) bool {
	_, frees := e.Event.(events.Discarded)
	_, _, _, changes := events.Range(e.Event)
	return changes && !frees
}

// Heads publishes to a directory's followers how far its journal reaches. Changes go to the feeds and to the
// directory's head subject.
type Heads struct {
	service *Service
	id      events.DirectoryID
	journal *feed.Journal

	mu   sync.Mutex
	last *events.HeadAdvanced // the last head sent to the feeds
}

// openHeads opens a journal to the followers of a directory.
func openHeads(d *Directory, log *bus.Log) *Heads {
	s, pool := d.Service, d.Name.Pool
	admit := func(site string) error { return s.Admit(pool, site) }
	return &Heads{service: s, id: d.ID, journal: s.Feeds.Open(log, d.Wakeup, admit)}
}

// Journal returns the source of the followers' feeds.
func (h *Heads) Journal() *feed.Journal { return h.journal }

const (
	// headInterval is how soon a head that relays the primary's is checked again after a change. headIdleInterval is how
	// often any other head is checked.
	headInterval     = time.Second
	headIdleInterval = 2 * time.Second
)

// publish sends a head, which tells followers how far the journal reaches, if one is due. A changed head goes to the
// feeds and to the directory's head subject.
//
// last is the sequence of the journal's last message, and moved is true if the journal has advanced since the previous
// call. build builds the head, and is not called for an idle journal without followers. publish returns the delay
// before the next call, or zero to wait for [Directory.Wakeup].
func (h *Heads) publish(last uint64, moved bool, build func() *events.HeadAdvanced) (again time.Duration, err error) {
	// The head is kept current even for a follower without an open feed. Otherwise, its next feed could start with a
	// stale head.
	if !moved && !h.journal.Followed() && len(h.service.Followers.Others(h.id)) == 0 {
		h.withdrawRelayed()
		return 0, nil
	}

	head := build()
	h.mu.Lock()
	changed := moved || headChanged(h.last, head)
	if changed {
		h.last = head
	}
	h.mu.Unlock()

	if !changed {
		// Origin is the primary's head, which a replica relays. Pressed asks the followers to checkpoint. Only these two can
		// change with time alone.
		if head.Origin == nil && !head.Pressed {
			return 0, nil
		}
		return headIdleInterval, nil
	}

	h.journal.Head(head, last)
	again = headInterval
	if head.Origin == nil {
		again = headIdleInterval
	}
	return again, h.service.Bus.Send(head)
}

// withdrawRelayed withdraws the last head from the feeds if that head relays the primary's head (its Origin). It is
// called when a replica stops keeping its head current. The relayed head says how long ago the primary was heard. Once
// stale, it would wrongly tell the next follower that this was only a moment ago.
func (h *Heads) withdrawRelayed() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.last != nil && h.last.Origin != nil {
		h.last = nil
		h.journal.WithdrawHead()
	}
}

// originTimeout is the greatest age at which a head's origin, which sends every second, still counts as in contact.
const originTimeout = 2500 * time.Millisecond

// RelayDelayMax is for how long a relay's followers may take the primary to be in contact after it has fallen silent: until
// the first check after originTimeout, whose timer is rounded.
const RelayDelayMax = originTimeout + headIdleInterval + time.Second

// headChanged reports whether a head differs from the last head in more than its marks, so that followers must be sent
// the new head.
//
// A replica's head relays the primary's head as Origin. If the primary has been silent for longer than originTimeout,
// the head always counts as changed. Followers assume that nothing has changed unless they receive a head, so they
// would not otherwise learn how long the silence has lasted.
func headChanged(last, head *events.HeadAdvanced) bool {
	if last == nil {
		return true
	}
	if last.Pressed != head.Pressed || (last.Confirmed == 0) != (head.Confirmed == 0) {
		return true
	}
	if !slices.Equal(last.Disconnected, head.Disconnected) || !reflect.DeepEqual(last.Successor, head.Successor) {
		return true
	}

	was, is := last.Origin, head.Origin
	if was == nil || is == nil {
		return was != is
	}
	sameRoute := was.Site == is.Site && slices.Equal(was.Through, is.Through)
	silent := max(was.Age, is.Age) > originTimeout
	return !sameRoute || was.Logged != is.Logged || silent
}

// diskProbe detects a disk that does not keep up with the messages of one opening, however few they are.
type diskProbe struct {
	mu       sync.Mutex
	detector applier.StallDetector
	err      error // of the last sample
}

// SampleDisk takes the next periodic sample of the applier's progress, updates the result of [Copy.Stalled], and
// returns the sample. checkpointPolls is the checkpoint interval, in samples.
func (c *Copy) SampleDisk(checkpointPolls int) applier.Progress {
	c.probe.mu.Lock()
	defer c.probe.mu.Unlock()
	sample := c.Applier.Progress()
	c.probe.detector.CheckpointPolls = checkpointPolls
	c.probe.err = c.probe.detector.Check(sample)
	return sample
}

// Stalled returns why the disk did not keep up at the last sample, or nil.
func (c *Copy) Stalled() error {
	c.probe.mu.Lock()
	defer c.probe.mu.Unlock()
	return c.probe.err
}
