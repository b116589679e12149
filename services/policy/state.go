package policy

import (
	"cmp"
	"maps"
	"time"

	"tidemark/events"
)

// State is the fold of the streams POOLS, DIRECTORIES, INSTANCES and NOTIFICATIONS. Each
// fact changes only the part that belongs to its stream, so it does not matter how the
// streams interleave: a restart folds to the same state.
type State struct {
	// POOLS
	Site  SiteIdentity
	Pools map[string]*Pool
	// Removed are former pools, with the peers that do not know yet that they are none any more.
	Removed map[string]*Pool
	// DIRECTORIES
	Directories map[events.DirectoryID]*Directory
	Names       map[events.DirectoryName]events.DirectoryID
	// Mapped are the directories whose owner's seat is at each service of a node.
	Mapped map[Key]map[events.DirectoryID]bool
	// Spreads is how seats lie over the nodes, by service, and Pooled how many there are
	// of each pool.
	Spreads map[string]Spread
	Pooled  map[poolShare]int
	// Replaced is how many seats of each node are about to be given up for another.
	Replaced map[string]int
	// Forgotten are the directories whose removal is complete. Whoever held one while it
	// was taken for dead lets go of it, and deletes its copy, when it is back.
	Forgotten map[events.DirectoryID]*Directory
	// Epochs are the last ones of forgotten directories, by name: another directory of that
	// name goes on from there.
	Epochs map[events.DirectoryName]uint64
	// Clustered is set once any directory was to have copies.
	Clustered bool
	// Trees are followed whole.
	Trees Trees
	// POOLS
	Placement Placement
	// POSITIONS: what directories amount to, as their owners told last
	Measures map[events.DirectoryID]Measure
	// Told is what each node told last of its copy.
	Told map[events.DirectoryID]map[string]Measure
	// Reports are the conditions of copies, by node, and Commits the commit positions of the journals' clients.
	Reports map[events.DirectoryID]map[string]Report
	Commits map[events.DirectoryID]map[string]events.Position
	// POOLS: the nodes that leave the site for good
	Retired map[string]bool
	// INSTANCES
	Traits    map[Key]events.Traits  // as told last, also of those that are gone
	Instances map[Key]Instance       // those alive
	Silent    map[Key]Instance       // those that fell silent and did not come back; Since is when
	Gone      map[Key]events.Instant // since when those are gone that did not come back, for whatever reason
	Addresses map[string]string      // by node; see peeraddress.go
	// NOTIFICATIONS
	Assignments map[events.DirectoryID]*Assignments
}

// Key names a service of a node.
type Key struct{ Node, Service string }

// SiteIdentity is the site as its log has it.
type SiteIdentity struct {
	UUID, Name string
	Number     uint16
}

// Pool is a named set of directories.
type Pool struct {
	Mirroring bool
	Tokens    map[string]Token            // by public id
	Peers     map[string]events.PeerAdded // by UUID
	// Departed are former peers that do not know yet that they are none any more; by UUID.
	Departed map[string]events.PeerAdded
	// CopyOf is the pool of this site that it follows, or did: its replicas stay what they are. See samesite.go.
	CopyOf string
}

// Token is a bootstrap token that was handed out.
type Token struct {
	SecretHash []byte
	Expires    events.Instant
	// Bearer is the UUID of the first site that joined with it: it lets in no other.
	Bearer string
	// Void is set when that site was removed: its token must not let it in again.
	Void bool
}

// Instance is a service of a node that is alive.
type Instance struct {
	Incarnation    string
	Since          events.Instant
	FailureTimeout events.FailureTimeout // of one that lives
}

// Directory is what the log says that a directory should be.
type Directory struct {
	ID       events.DirectoryID
	Name     events.DirectoryName
	Intent   Intent
	Removing bool
	// IfEmpty: it is removed only if it holds no images.
	IfEmpty bool
	Mapping Mapping
	// Refusal is the newest refused change of role or removal.
	Refusal Refusal
	Resync  Resync
	// Proposal is the orderly promotion that the other sites are asked about; zero: none.
	Proposal Proposal
	// Settings is how a replica follows.
	Settings Settings
	// Journal is how its journal is kept.
	Journal JournalSettings
	// Cluster is which copies it is to have, and Quorum what was said last of its masters.
	Cluster Cluster
	Quorum  Verdict
	// Rescue is the site's last one; zero if there was none.
	Rescue Rescue
	// SoftMasters are the nodes that are or were its soft master: any of them may have writes to deliver.
	SoftMasters []string
	// History is that of the directory which is meant by the name; empty: that of the copies here.
	History string
	// Owned is set once it was mapped as a master: it may have given out tags.
	Owned bool
	// ClonedFrom is the moment that a clone began with, and Created when the directory was created here.
	ClonedFrom *events.Source
	Created    events.Instant
}

// Proposal is an orderly promotion that waits for the consent of the other sites.
type Proposal struct {
	Sequence uint64
	At       events.Instant
	Heard    bool // it is in force until it is taken away, whatever the clock says
}

// Resync is what an operator asked to be given up.
type Resync struct {
	Last uint64 // number of the newest request
	// Wanted is Last while the request is in force. A promotion that is asked for after
	// it ends it: what the copy has is then to be kept.
	Wanted      uint64
	KeepRefused bool
	// Rebinds: it asks for another directory of the name.
	Rebinds bool
}

// Intent is the role that the site wants a directory to have.
type Intent struct {
	Role events.Role
	// Promoted is set when an operator asked for the role of a master, so that the
	// first acquire in it is a promotion; Force when that needs no consent.
	Promoted, Force bool
	Sequence        uint64 // of the fact in DIRECTORIES
}

// Placement is how replicas are spread over nodes; see [events.PlacementConfigured].
type Placement struct {
	Throttle time.Duration
	By       events.Balance
}

// Measure is what a copy of a directory amounts to; see [events.DirectoryMeasured].
type Measure struct {
	Node        string
	Bytes, Rate uint64
	Complete    bool
	Unheard     bool
	Applied     events.Position
	Aside       int
	History     string
}

// Refusal says which change of role or removal was refused.
type Refusal struct {
	Sequence      uint64
	Operation     string
	Code, Message string
}

// NewState returns the state of empty streams.
func NewState() *State {
	return &State{
		Pools:       map[string]*Pool{},
		Removed:     map[string]*Pool{},
		Directories: map[events.DirectoryID]*Directory{},
		Names:       map[events.DirectoryName]events.DirectoryID{},
		Mapped:      map[Key]map[events.DirectoryID]bool{},
		Spreads:     map[string]Spread{},
		Pooled:      map[poolShare]int{},
		Placement:   Placement{DefaultThrottle, events.BalanceCount},
		Measures:    map[events.DirectoryID]Measure{},
		Told:        map[events.DirectoryID]map[string]Measure{},
		Reports:     map[events.DirectoryID]map[string]Report{},
		Commits:     map[events.DirectoryID]map[string]events.Position{},
		Retired:     map[string]bool{},
		Replaced:    map[string]int{},
		Traits:      map[Key]events.Traits{},
		Forgotten:   map[events.DirectoryID]*Directory{},
		Epochs:      map[events.DirectoryName]uint64{},
		Instances:   map[Key]Instance{},
		Silent:      map[Key]Instance{},
		Gone:        map[Key]events.Instant{},
		Addresses:   map[string]string{},
		Assignments: map[events.DirectoryID]*Assignments{},
	}
}

// Evolve adds one fact. seq is its sequence in its stream. Facts that make no sense in
// the state change nothing.
func (s *State) Evolve(seq uint64, fact events.Fact) {
	switch f := fact.(type) {
	case *events.InstanceAdded:
		k := Key{f.Node, f.Service}
		s.Instances[k] = Instance{f.Incarnation, f.At, f.FailureTimeout}
		delete(s.Silent, k)
		delete(s.Gone, k)
		s.noteAddress(f)
		s.Traits[k] = f.Traits
		s.changeShare(k, func(h *Share) { h.Alive = !s.Retired[f.Node] })
	case *events.InstanceRemoved:
		if k := (Key{f.Node, f.Service}); s.Instances[k].Incarnation == f.Incarnation {
			delete(s.Instances, k)
			s.Gone[k] = f.At
			if f.Reason == events.ReasonSilent {
				s.Silent[k] = Instance{Incarnation: f.Incarnation, Since: f.At}
			}
			s.changeShare(k, func(h *Share) { h.Alive = false })
		}
	case *events.AcquireRequested, *events.ReleaseRequested:
		r, _ := requestOf(fact)
		s.assignments(r.Assignment.Directory).occupancy(r.Assignment).requested(r)
	case *events.AcquireAcknowledged:
		s.assignments(f.Directory).acquired(f)
	case *events.ReleaseAcknowledged:
		s.assignments(f.Directory).released(f)
	case *events.DirectoryMeasured:
		s.measured(f)
	default:
		s.evolvePool(fact)
		s.evolveDirectory(seq, fact)
		s.evolveMapping(fact)
		s.Trees.evolve(fact)
		evolveCluster(s, fact)
	}
}

func (s *State) assignments(d events.DirectoryID) *Assignments {
	a := s.Assignments[d]
	if a == nil {
		a = &Assignments{Copies: map[string]uint64{}}
		s.Assignments[d] = a
	}
	return a
}

func (s *State) evolvePool(fact events.Fact) {
	switch f := fact.(type) {
	case *events.SiteNumbered:
		s.Site = SiteIdentity{f.Site, f.Name, f.Number}
	case *events.PlacementConfigured:
		s.weigh(func() { s.Placement = placementOf(f) })
	case *events.PoolCreated:
		if s.Pools[f.Pool] == nil && events.CheckName(f.Pool) == nil {
			s.poolCreated(f.Pool)
		}
	case *events.PoolRemoved:
		s.poolRemoved(f)
	case *events.MirrorEnabled:
		s.changePool(f.Pool, func(p *Pool) { p.Mirroring = true })
	case *events.MirrorDisabled:
		s.changePool(f.Pool, func(p *Pool) { p.Mirroring = false })
	case *events.TokenCreated:
		s.changePool(f.Pool, func(p *Pool) { p.Tokens[f.Token] = Token{SecretHash: f.SecretHash, Expires: f.Expires} })
	case *events.PeerAdded:
		s.changePool(f.Pool, func(p *Pool) { p.added(f) })
	case *events.PeerRemoved:
		s.changePool(f.Pool, func(p *Pool) { p.removed(f) })
	case *events.PeerRemovalTold:
		if p := s.poolOrFormer(f.Pool); p != nil {
			delete(p.Departed, f.Peer)
		}
	}
}

func (s *State) changePool(name string, change func(*Pool)) {
	if p := s.Pools[name]; p != nil {
		change(p)
	}
}

func (s *State) evolveDirectory(seq uint64, fact events.Fact) {
	switch f := fact.(type) {
	case *events.DirectoryCreated:
		s.addDirectory(&Directory{
			ID: f.Directory, Name: events.DirectoryName{Pool: f.Pool, Path: f.Path}, Intent: Intent{Role: events.Master, Sequence: seq},
			ClonedFrom: f.ClonedFrom, Created: f.At,
		})
	case *events.DirectoryTracked:
		s.addDirectory(&Directory{
			ID: f.Directory, Name: events.DirectoryName{Pool: f.Pool, Path: f.Path}, Intent: Intent{Role: events.Slave, Sequence: seq}, History: f.History,
		})
	case *events.DirectoryRemoved:
		s.changeDirectory(f.Directory, func(d *Directory) { d.Removing, d.IfEmpty = true, f.IfEmpty })
	case *events.RemovalRefused:
		s.changeDirectory(f.Directory, func(d *Directory) {
			d.Removing, d.IfEmpty = false, false
			d.Refusal = Refusal{seq, f.Operation, f.Code, f.Message}
		})
	case *events.DirectoryForgotten:
		s.forget(f.Directory)
	case *events.PromotionRequested:
		s.changeDirectory(f.Directory, func(d *Directory) {
			d.Intent = Intent{Role: events.Master, Promoted: true, Force: f.Force, Sequence: seq}
			if d.Resync.Wanted > 0 && d.Resync.Rebinds { // it may not have been carried out
				d.History = ""
			}
			d.Resync.Wanted, d.Proposal = 0, Proposal{}
		})
	case *events.DemotionRequested:
		s.changeDirectory(f.Directory, func(d *Directory) {
			d.Intent = Intent{Role: events.Slave, Sequence: seq}
			d.Settings.Paused = false // it follows its next primary
		})
	case *events.RoleChangeRefused:
		s.changeDirectory(f.Directory, func(d *Directory) {
			d.Intent = Intent{Role: f.Role, Sequence: d.Intent.Sequence}
			d.Refusal = Refusal{seq, f.Operation, f.Code, f.Message}
		})
	case *events.PromotionProposed:
		s.changeDirectory(f.Directory, func(d *Directory) { d.Proposal = Proposal{Sequence: seq, At: f.At} })
	case *events.PromotionWithdrawn:
		s.changeDirectory(f.Directory, func(d *Directory) { d.Proposal = Proposal{} })
	case *events.ResyncRequested:
		s.changeDirectory(f.Directory, func(d *Directory) {
			if f.Number <= d.Resync.Last {
				return
			}
			d.Resync = Resync{f.Number, f.Number, f.KeepRefused, f.History != "" || d.Resync.Wanted > 0 && d.Resync.Rebinds}
			d.History = cmp.Or(f.History, d.History)
		})
	case *events.DirectoryConfigured:
		s.changeDirectory(f.Directory, func(d *Directory) { d.Settings = settingsOf(f) })
	case *events.JournalConfigured:
		s.changeDirectory(f.Directory, func(d *Directory) { d.Journal = journalSettingsOf(f) })
	}
}

func (s *State) addDirectory(d *Directory) {
	id, name := d.ID, d.Name
	clean, err := events.CleanPath(name.Path)
	_, taken := s.Names[name]
	if err != nil || clean != name.Path || events.CheckName(name.Pool) != nil || taken ||
		id == "" || events.Token(string(id)) != string(id) || s.Directories[id] != nil {
		return
	}
	if former := s.Forgotten[id]; former != nil {
		d.Mapping = former.Mapping.fences()
	}
	delete(s.Forgotten, id)
	s.Directories[id] = d
	s.Names[name] = id
}

func (s *State) changeDirectory(id events.DirectoryID, change func(*Directory)) {
	if d := s.Directories[id]; d != nil {
		change(d)
	}
}

func (s *State) forget(id events.DirectoryID) {
	s.changeDirectory(id, func(d *Directory) {
		s.loadAll(d, -1)
		s.unmap(d)
		delete(s.Directories, id)
		delete(s.Names, d.Name)
		d.Removing = true
		s.Forgotten[id] = d
		s.Epochs[d.Name] = max(s.Epochs[d.Name], d.Mapping.epoch())
	})
}

// directoriesIn counts the directories of a pool.
func (s *State) directoriesIn(pool string) int {
	n := 0
	for d := range maps.Values(s.Directories) {
		if d.Name.Pool == pool {
			n++
		}
	}
	return n
}
