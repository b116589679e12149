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

// newRepairer returns the repairer for one of the directory's stores. A store that is not mirrored, that of local images
// or a staging copy, has no other copies and emits no events about blocks. It also has the store's lost files restored.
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

// copiesOf finds a directory's copies at other nodes among the followers of its journal, and its peers in POOLS.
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

// otherCopies finds the directory's other copies, and those of the directory that it was cloned from.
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
		// The owner answers at its seat, whichever node has that, and this node may have a standby.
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

// Health returns the health of a copy that works, whatever damage its blocks have. One with lost files counts as
// failing and not as faulty, so that it stays open unless policy has a better one: its descriptors may have the only copy.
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

// TryRepair records as damage those suspect blocks that are bad and that something shows, and waits at most limit for
// their repair. cured is false if none of them has changed, so that there is no point in reading them again.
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
