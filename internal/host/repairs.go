package host

import (
	"cmp"
	"context"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/host/followers"
	"tidemark/internal/host/repair"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
)

// newRepairer returns the repairer of bad blocks for one of the directory's stores. It also has the service restore the
// store's files if they are deleted. mirrored is false for the store of local images and for a staging copy. Such a
// store has no other copies to repair from, and emits no events about blocks.
func (d *Directory) newRepairer(st *store.Store, mirrored bool) *repair.Repairer {
	d.watchFiles(st)
	emitNothing := func(string, events.Lifecycle, string, *events.RepairNote) {}
	cfg := repair.Config{Store: st, Tally: &d.repairs, Log: d.Log, Emit: emitNothing}
	if mirrored {
		cfg.Others = d.otherCopies()
		if parent := cfg.Others.Parent; parent != nil {
			st.Integrity().SetParent(d.Service.Node.ReplicaDir(parent.Directory))
		}
		cfg.Emit = func(image string, what events.Lifecycle, detail string, note *events.RepairNote) {
			event := d.event(image, what, st.Applied(), events.InstantOf(time.Now()), detail)
			event.Repair = note
			d.Service.Events.Emit(event)
		}
	}
	return repair.New(cfg)
}

// copiesOf returns the means to find a directory's other copies, for repairs. The copies at other nodes are found among
// the followers of the journal, and the copies at other sites among the peers of the pool.
func (s Service) copiesOf(id events.DirectoryID, name events.DirectoryName) repair.Copies {
	return repair.Copies{
		Conn: s.Bus.Conn(), Permissions: s.permissions, Links: s.Links, Self: s.Node.Site.UUID, Directory: id, Name: name,
		Sites: func() []events.PeerAdded { return s.Followers.Peers.Mirroring(name.Pool) },
		Nodes: func() (nodes []string) {
			for _, c := range s.Followers.Copies(id) {
				nodes = append(nodes, strings.TrimPrefix(c.Client, followers.Name(s.Node.Site.Name, "")))
			}
			return nodes
		},
	}
}

// otherCopies returns the means to find the copies from which bad blocks can be repaired. These are the directory's
// other copies and, if the directory is a clone, the copies of its parent, the directory that it was cloned from.
func (d *Directory) otherCopies() repair.Copies {
	s := d.Service
	others := s.copiesOf(d.ID, d.Name)
	if d.IsStandby() {
		others.Owner = func() string { return s.OwnerOf(d.ID) }
	}
	if from := d.clonedFrom; from != nil {
		name, _ := events.ParseDirectory(from.Name) // without a name it has no peers
		parent := s.copiesOf(events.DirectoryID(events.Token(string(from.Directory))), name)
		elsewhere := parent.Nodes
		// Requests reach the parent's owner through its seat, so its node need not be named. This node is added to the
		// others, because it may have a standby of the parent.
		parent.Owner = func() string { return "" }
		parent.Nodes = func() []string { return append(elsewhere(), s.Node.Name) }
		others.Parent = &parent
	}
	return others
}

// IsStandby reports whether the node has a standby's seat.
func (d *Directory) IsStandby() bool { return d.seat.Node != "" }

// BadBlocks describes the damaged blocks and the repairs of the node's copy. open is nil while no copy is open.
func (d *Directory) BadBlocks(open *Copy) (b api.BadBlocks) {
	if open != nil {
		b = open.Repairs.Describe()
	}
	b.RepairedBlocks = d.repairs.Repaired()
	d.Service.files.describe(d.ID, &b)
	if cause := d.repairs.Failing(time.Now()); cause != nil {
		b.DiskFailing = cause.Error()
	}
	return b
}

// Health returns the health of a copy that works, whatever damage its blocks have.
//
// A copy whose vital files were deleted while open counts as failing, and not as faulty. It therefore stays open unless
// policy has a better copy. That matters because its open file descriptors may be the only way left to read the data.
func (c *Copy) Health() Health {
	return Health{
		Condition: events.CopySound,
		Damaged:   c.Repairs.Damaged(),
		Failing:   cmp.Or(c.files().unsafe(), c.Dir.repairs.Failing(time.Now())),
	}
}

// RepairWait bounds the wait for a repair by work that can also carry bad blocks along. It is well below the time that
// a follower waits for an object.
const RepairWait = 5 * time.Second

// TryRepair checks some suspect blocks again. Blocks that are really bad, and that an image, a snapshot or the like
// still shows, are recorded as damage. It then waits at most limit for their repair; with a limit of zero, it starts no
// repair. cured is true if at least one suspect block is not damaged any more, so that another read is worthwhile.
func (c Catalog) TryRepair(ctx context.Context, limit time.Duration, suspects ...store.Damage) (cured bool, err error) {
	var damage []store.Damage
	var suspected, left uint64
	for _, s := range suspects {
		found, err := c.Store.Integrity().Recheck(s.Layer, s.Index, s.Blocks)
		if err != nil {
			return false, err
		}
		for _, d := range found {
			left += uint64(d.Blocks.Count())
		}
		damage = append(damage, found...)
		suspected += uint64(s.Blocks.Count())
	}
	if left > 0 && limit > 0 && c.Repairs != nil {
		ctx, cancel := context.WithTimeout(ctx, limit)
		defer cancel()
		result, err := c.Repairs.Repair(ctx, damage...)
		return result.Left < suspected, err
	}
	return left < suspected, nil
}
