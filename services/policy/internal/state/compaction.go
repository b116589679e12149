package state

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"strings"

	"tidemark/events"
)

// Compaction reduces the messages of one stream to the facts of a snapshot. It serves every reader of the stream, so it
// leaves a fact out only where a rule below says that another one replaces it. A fact without a rule stays, as does
// one of a later release. [Compaction.Drop] then removes what no longer exists.
type Compaction struct {
	stream string
	state  *State // the fold of this stream alone
	kept   map[slot]keptFact
	// joins have the order of the facts that added the latest incarnations of each instance, oldest first.
	joins map[Key][]uint64
	// described is what the records of NOTIFICATIONS repeat of each existing directory. [Compaction.Drop] fills it.
	described map[events.DirectoryID]description
	// forgottenKept is the constant of that name, except in tests.
	forgottenKept int
	added         uint64 // counts the facts, to order them: those made for a snapshot have no sequence
}

// slot is the place of a fact in a snapshot. A fact replaces the earlier one of its slot.
type slot struct {
	kind, name, detail string
	assignment         events.Assignment
	unique             uint64 // set if nothing replaces the fact
}

// description is what a request says about its directory.
type description struct {
	name       events.DirectoryName
	clonedFrom *events.Source
}

type keptFact struct {
	events.KeptFact
	fact  events.Fact // nil if it is of a later release
	order uint64
}

// NewCompaction returns the compaction of an empty stream.
func NewCompaction(stream string) *Compaction {
	return &Compaction{
		stream: stream, state: NewState(), kept: map[slot]keptFact{}, joins: map[Key][]uint64{},
		described: map[events.DirectoryID]description{}, forgottenKept: forgottenKept,
	}
}

// Add adds the stream's next message, whose sequence is seq, to the snapshot that is being built. The caller must add
// the facts of the previous snapshot first, and then the stream's messages in order. A fact in the format of a later
// release is kept unread.
func (c *Compaction) Add(seq uint64, data []byte) {
	fact, err := events.Unmarshal(data)
	if err != nil && !errors.Is(err, events.ErrFormat) {
		return // no reader of any release can use it
	}
	c.added++
	if at, keep := c.place(fact); keep {
		c.kept[at] = keptFact{events.KeptFact{Sequence: seq, Data: data}, fact, c.added}
	}
	if fact != nil {
		c.state.Evolve(seq, fact)
	}
}

// place returns the slot of a fact in the snapshot that is being built. A slot is a key under which only the newest
// fact is kept. keep is false if the snapshot does not need the fact. A fact that cancels an earlier fact, as an
// acknowledgement cancels its request, also removes the earlier fact from the snapshot. place must be called before the
// fact is applied to c.state.
func (c *Compaction) place(fact events.Fact) (at slot, keep bool) {
	unique := slot{unique: c.added}
	switch f := fact.(type) {
	case *events.StreamSnapshotBegun, *events.StreamSnapshotPart, *events.StreamSnapshotEnded, *events.BarrierRaised:
		return slot{}, false
	case *events.DirectoryRestated, *events.AssignmentsRestated, *events.FloorRaised,
		*events.PathExcluded, *events.TreeTracked, *events.TreeDropped:
		return slot{}, false // [Compaction.records] makes these facts again from the state

	case *events.SiteNumbered, *events.PlacementConfigured, *events.FirstSyncsBounded, *events.PoolConfigured, *events.MirrorDefaultsSet:
		return slot{name: f.Subject()}, true
	case *events.MirrorEnabled:
		return slot{kind: "mirroring", name: f.Pool}, true
	case *events.MirrorDisabled:
		return slot{kind: "mirroring", name: f.Pool}, true
	case *events.PeerAdded:
		if c.onlyMovesPeer(f) {
			return slot{kind: f.Kind(), name: f.Pool, detail: f.Peer + " " + f.Token + " " + f.At.Time().String()}, true
		}

	case *events.DirectoryCreated, *events.DirectoryTracked, *events.DirectoryRenamed, *events.DirectoryForgotten:
		return unique, true
	case *events.TreeScheduleSet:
		return scheduleSlot(f.Pool, f.Path, f.Name, f.OfDirectory), true
	case *events.TreeScheduleRemoved:
		delete(c.kept, scheduleSlot(f.Pool, f.Path, f.Name, f.OfDirectory))
		return slot{}, false
	case *events.DrillRecorded:
		return slot{kind: "drill", name: f.Plan}, true
	case *events.DrillForgotten:
		delete(c.kept, slot{kind: "drill", name: f.Plan})
		return slot{}, false
	case *events.InstanceAdded:
		c.recordJoin(f)

	case *events.AcquireRequested:
		return slot{kind: "acquire", assignment: f.Assignment}, true
	case *events.ReleaseRequested:
		return slot{kind: "release", assignment: f.Assignment}, true
	case *events.AcquireAcknowledged:
		delete(c.kept, slot{kind: "acquire", assignment: f.Assignment})
		return slot{}, false
	case *events.ReleaseAcknowledged:
		delete(c.kept, slot{kind: "release", assignment: f.Assignment})
		return slot{}, false
	}
	if id, node, ok := concerns(fact); ok {
		return slot{kind: fact.Kind(), name: string(id), detail: node}, true
	}
	return unique, true
}

func scheduleSlot(pool, path, name string, ofDirectory bool) slot {
	if ofDirectory {
		return slot{kind: "directory schedule", name: pool + path, detail: name}
	}
	return slot{kind: "schedule", name: pool + path, detail: name}
}

// onlyMovesPeer reports whether a fact changes nothing of a known peer but its address, certificate authority, pairing
// keys or settings.
func (c *Compaction) onlyMovesPeer(f *events.PeerAdded) bool {
	p := c.state.Pools[f.Pool]
	if p == nil {
		return false
	}
	was := p.Peers[f.Peer]
	was.URL = f.URL
	was.Authority = f.Authority
	was.PairingKeys = f.PairingKeys
	was.Bandwidth = f.Bandwidth
	was.AcceptRepairs = f.AcceptRepairs
	return was == *f
}

// concerns returns the directory that a fact of the stream DIRECTORIES is about, and also the node if the fact is about
// a seat. ok is false for any other fact. Of such facts, a snapshot needs only the newest for each kind, directory and
// node. Together with [events.DirectoryRestated], they give the directory's state.
func concerns(fact events.Fact) (id events.DirectoryID, node string, ok bool) {
	switch f := fact.(type) {
	case *events.DirectoryMapped:
		return f.Directory, f.Node, true
	case *events.CopyMapped:
		return f.Directory, f.Node, true
	case *events.CopyUnmapped:
		return f.Directory, f.Node, true
	case *events.CopyFenced:
		return f.Directory, f.Node, true
	case *events.DirectoryForgotten:
		return f.Directory, "", true
	case *events.JournalConfigured:
		return f.Directory, "", true
	case *events.DirectoryRescued:
		return f.Directory, "", true
	case *events.PromotionProposed:
		return f.Directory, "", true
	case *events.PromotionWithdrawn:
		return f.Directory, "", true
	case *events.DirectoryCreated, *events.DirectoryTracked, *events.DirectoryRemoved, *events.RemovalRefused,
		*events.DirectoryFenced, *events.PromotionRequested, *events.DemotionRequested, *events.RoleChangeRefused,
		*events.ResyncRequested, *events.ClusterConfigured, *events.QuorumChanged, *events.DirectoryRenamed, *events.DirectoryConfigured:
		id, ok = DirectoryOf(fact)
	}
	return id, "", ok
}

// recordJoin records the place among the added facts at which a new incarnation (one run of a node's service) begins. A
// repeated announcement of the same incarnation is ignored. Only the places of the service's newest incarnation, and of
// the [events.FormerIncarnations] before it, are remembered. The snapshot leaves out the facts of older incarnations.
func (c *Compaction) recordJoin(f *events.InstanceAdded) {
	k := Key{f.Node, f.Service}
	joins := c.joins[k]
	if len(joins) > 0 {
		last, ok := c.kept[slot{unique: joins[len(joins)-1]}].fact.(*events.InstanceAdded)
		if ok && last.Incarnation == f.Incarnation {
			return
		}
	}
	joins = append(joins, c.added)
	surplus := max(len(joins)-events.FormerIncarnations-1, 0)
	c.joins[k] = joins[surplus:]
}

// instanceOf returns the instance that a fact of INSTANCES is about.
func instanceOf(fact events.Fact) (k Key, ok bool) {
	switch f := fact.(type) {
	case *events.InstanceAdded:
		return Key{f.Node, f.Service}, true
	case *events.InstanceRemoved:
		return Key{f.Node, f.Service}, true
	}
	return Key{}, false
}

// isObsolete reports whether the snapshot can leave out a fact, because the fact's subject has been dropped. The
// subject may be a removed directory, an old incarnation (one run of a node's service), or a token for pairing.
func (c *Compaction) isObsolete(k keptFact) bool {
	if id, _, ok := concerns(k.fact); ok {
		return !c.state.knows(id)
	}
	if instance, ok := instanceOf(k.fact); ok {
		return len(c.joins[instance]) == 0 || k.order < c.joins[instance][0]
	}
	if f, ok := k.fact.(*events.TokenCreated); ok {
		p := c.state.Pools[f.Pool]
		return p == nil || p.Tokens[f.Token].Expires != f.Expires
	}
	return false
}

// Facts returns the facts of the snapshot.
func (c *Compaction) Facts() ([]events.KeptFact, error) {
	var facts []events.KeptFact
	byOrder := func(a, b keptFact) int { return cmp.Compare(a.order, b.order) }
	for _, k := range slices.SortedFunc(maps.Values(c.kept), byOrder) {
		if !c.isObsolete(k) {
			facts = append(facts, k.KeptFact)
		}
	}
	for _, record := range c.records() {
		data, err := events.Marshal(record)
		if err != nil {
			return nil, err
		}
		facts = append(facts, events.KeptFact{Data: data})
	}
	return facts, nil
}

// records returns the extra facts that a snapshot needs besides the original facts that it keeps. They restate what
// cannot be rebuilt from the kept facts: the directories' seats, which trees of paths are followed or excluded, the
// results of answered requests, and the floor (the highest epoch and tag of the directories that snapshots have
// dropped).
func (c *Compaction) records() (all []events.Fact) {
	s := c.state
	// The seats of each directory, including the directories whose removal is complete.
	for _, directories := range []map[events.DirectoryID]*Directory{s.Directories, s.Forgotten} {
		for _, id := range slices.Sorted(maps.Keys(directories)) {
			all = append(all, directories[id].restated())
		}
	}
	if s.Floor != (events.FloorRaised{}) {
		all = append(all, &s.Floor)
	}

	// Trees.Marks says which paths are followed as a whole. Applying the fact for one path clears some marks and
	// exclusions below that path. So outer paths come first, and exclusions last.
	byPath := func(a, b events.DirectoryName) int {
		return cmp.Or(strings.Compare(a.Pool, b.Pool), strings.Compare(a.Path, b.Path))
	}
	for _, at := range slices.SortedFunc(maps.Keys(s.Trees.Marks), byPath) {
		if tree := s.Trees.Marks[at]; tree.Followed {
			all = append(all, &events.TreeTracked{Pool: at.Pool, Path: at.Path, Peer: tree.Peer, At: tree.At})
		} else {
			all = append(all, &events.TreeDropped{Pool: at.Pool, Path: at.Path, At: tree.At})
		}
	}
	for _, at := range slices.SortedFunc(maps.Keys(s.Trees.Excluded), byPath) {
		all = append(all, &events.PathExcluded{Pool: at.Pool, Path: at.Path})
	}

	// The results of each directory's answered requests.
	for _, id := range slices.Sorted(maps.Keys(s.Assignments)) {
		f := s.Assignments[id].restated(id)
		d := c.described[id]
		f.Pool = d.name.Pool
		f.Path = d.name.Path
		f.ClonedFrom = d.clonedFrom
		all = append(all, f)
	}
	return all
}
