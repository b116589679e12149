package streamrepair

import (
	"cmp"
	"maps"
	"slices"

	"tidemark/events"
)

// directory is the state of one directory according to the facts of DIRECTORIES. copies are the seats of its standbys.
type directory struct {
	id        events.DirectoryID
	name      events.DirectoryName
	role      events.Role // the requested role
	owner     seat
	copies    map[string]*seat // by node
	forgotten bool
}

// seat is the state of one seat of a directory according to DIRECTORIES.
type seat struct {
	id     events.SeatID
	node   string      // empty: vacant
	role   events.Role // of the last mapping
	epoch  uint64      // of the last mapping
	fenced uint64
}

func (s *seat) applyMapping(f *events.DirectoryMapped) {
	if f.Epoch > s.epoch {
		s.node = f.Node
		s.role = f.Role
		s.epoch = f.Epoch
	}
}

// ownerMapped applies a fact that assigns the owner's seat to a node, unless its epoch is outdated. If that node had a
// standby's seat, that seat becomes vacant. If the node took over from another node, the former owner becomes a
// standby.
func (d *directory) ownerMapped(f *events.DirectoryMapped) {
	if f.Epoch <= d.owner.epoch {
		return
	}
	d.owner.applyMapping(f)
	d.vacate(f.Node)
	if f.TakeOver != nil {
		standby := &events.DirectoryMapped{Node: f.TakeOver.From, Role: events.Master, Epoch: f.Epoch - 1}
		d.copyAt(f.TakeOver.From).applyMapping(standby)
	}
}

// restate sets the seats as a snapshot has recorded them.
func (d *directory) restate(f *events.DirectoryRestated) {
	set := func(s *seat, r events.SeatRecord) {
		s.node = r.Node
		s.role = r.Role
		s.epoch = r.Epoch
		s.fenced = r.Fenced
		if r.Vacated {
			s.node = ""
		}
	}
	set(&d.owner, f.Owner)
	clear(d.copies)
	for _, r := range f.Copies {
		set(d.copyAt(r.Node), r)
	}
}

func (d *directory) vacate(node string) {
	if s := d.copies[node]; s != nil {
		s.node = ""
	}
}

// copyAt returns the seat of the standby at a node, which it creates if there is none.
func (d *directory) copyAt(node string) *seat {
	if d.copies[node] == nil {
		d.copies[node] = &seat{id: events.SeatID{Directory: d.id, Node: node}}
	}
	return d.copies[node]
}

// seats returns the owner's seat, then the standbys' seats sorted by node.
func (d *directory) seats() []*seat {
	all := []*seat{&d.owner}
	for _, node := range slices.Sorted(maps.Keys(d.copies)) {
		all = append(all, d.copies[node])
	}
	return all
}

// directories returns the name, role and seats of each directory, according to rem, the readable part of the stream
// DIRECTORIES. Removed directories are included, with forgotten set.
func (rem remnant) directories() map[events.DirectoryID]*directory {
	all := map[events.DirectoryID]*directory{}
	add := func(id events.DirectoryID, pool, path string, role events.Role) {
		if d := all[id]; d == nil || d.forgotten {
			all[id] = &directory{
				id: id, name: events.DirectoryName{Pool: pool, Path: path}, role: role,
				owner: seat{id: events.SeatID{Directory: id}}, copies: map[string]*seat{},
			}
		}
	}
	of := func(id events.DirectoryID, change func(*directory)) {
		if d := all[id]; d != nil {
			change(d)
		}
	}
	rem.facts(func(fact events.Fact) {
		switch f := fact.(type) {
		case *events.DirectoryCreated:
			add(f.Directory, f.Pool, f.Path, events.Master)
		case *events.DirectoryTracked:
			add(f.Directory, f.Pool, f.Path, events.Slave)
		case *events.DirectoryRenamed:
			of(f.Directory, func(d *directory) { d.name.Path = f.Path })
		case *events.DirectoryForgotten:
			of(f.Directory, func(d *directory) { d.forgotten = true })
		case *events.DirectoryMapped:
			of(f.Directory, func(d *directory) { d.ownerMapped(f) })
		case *events.DirectoryFenced:
			of(f.Directory, func(d *directory) { d.owner.fenced = max(d.owner.fenced, f.Epoch) })
		case *events.CopyMapped:
			of(f.Directory, func(d *directory) { d.copyAt(f.Node).applyMapping((*events.DirectoryMapped)(f)) })
		case *events.CopyUnmapped:
			of(f.Directory, func(d *directory) { d.vacate(f.Node) })
		case *events.CopyFenced:
			of(f.Directory, func(d *directory) { d.copyAt(f.Node).fenced = max(d.copyAt(f.Node).fenced, f.Epoch) })
		case *events.DirectoryRestated:
			of(f.Directory, func(d *directory) { d.restate(f) })
		case *events.PromotionRequested:
			of(f.Directory, func(d *directory) { d.role = events.Master })
		case *events.DemotionRequested:
			of(f.Directory, func(d *directory) { d.role = events.Slave })
		case *events.RoleChangeRefused:
			of(f.Directory, func(d *directory) { d.role = f.Role })
		}
	})
	return all
}

// existing returns the directories that are not forgotten, sorted by name.
func existing(all map[events.DirectoryID]*directory) []*directory {
	var dirs []*directory
	for _, d := range all {
		if !d.forgotten {
			dirs = append(dirs, d)
		}
	}
	slices.SortFunc(dirs, func(a, b *directory) int {
		return cmp.Or(cmp.Compare(a.name.String(), b.name.String()), cmp.Compare(a.id, b.id))
	})
	return dirs
}
