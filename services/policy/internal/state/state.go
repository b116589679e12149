package state

import (
	"cmp"
	"fmt"
	"iter"
	"maps"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/auth/grants"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/schedule"
	"tidemark/internal/proto/hints"
)

// State is the fold of the streams POOLS, DIRECTORIES, INSTANCES and NOTIFICATIONS, and of some subjects of POSITIONS.
// Each fact changes only the part that belongs to its stream, so the interleaving of streams does not matter, and a
// restart folds to the same state.
type State struct {
	// POOLS
	Site SiteIdentity
	// Compacted is [events.SiteNumbered].Compacted, which a new number must keep.
	Compacted bool
	Pools     map[string]*Pool
	// Removed are former pools, with the peers that have yet to be notified.
	Removed map[string]*Pool
	// Invited are the keys that `access invite` has admitted.
	Invited grants.Invited
	// DIRECTORIES
	Directories map[events.DirectoryID]*Directory
	Names       map[events.DirectoryName]events.DirectoryID
	// Mapped are the directories whose owner's seat is at each instance.
	Mapped map[Key]map[events.DirectoryID]bool
	// Spreads are the loads of the nodes, by service. Pooled counts their seats by pool.
	Spreads map[string]Spread
	Pooled  map[poolShare]int
	// Replaced counts each node's seats that are being replaced.
	Replaced map[string]int
	// Forgotten are the directories whose removal is complete. A host that was presumed dead during the removal releases
	// and deletes its copy when it returns.
	Forgotten map[events.DirectoryID]*Directory
	// Epochs are the last epochs of forgotten directories, by name. A new directory of that name continues from there.
	Epochs map[events.DirectoryName]uint64
	// Renamed are the ended replicas that were renamed to make room for a new directory, by their former name.
	Renamed map[events.DirectoryName][]events.DirectoryID
	// Floor has the highest epoch and tag of the forgotten directories that snapshots have left out.
	Floor events.FloorRaised
	// Clustered is set once any directory has been configured with copies.
	Clustered bool
	// Trees are the paths that are followed as a whole.
	Trees Trees
	// Schedules are the schedules of trees.
	Schedules schedule.Trees
	// Drills are the records of the recovery plans, by name.
	Drills map[string]events.DrillRecorded
	// POOLS
	Placement Placement
	// POSITIONS: the latest measurement of each directory by its owner
	Measures map[events.DirectoryID]Measure
	// NodeMeasures are the latest measurements of each node's copy.
	NodeMeasures map[events.DirectoryID]map[string]Measure
	// Reports are the conditions of copies, by node, and Commits the commit positions of the journals' followers.
	Reports map[events.DirectoryID]map[string]Report
	Commits map[events.DirectoryID]map[string]events.Position
	// POOLS: the nodes that leave the site for good
	Retired map[string]bool
	// INSTANCES
	Traits    map[Key]events.Traits  // the latest of each instance, alive or not
	Instances map[Key]Instance       // the live instances
	Silent    map[Key]Instance       // went silent and have not returned; Since is when they were removed
	Gone      map[Key]events.Instant // since when each absent instance is gone, for any reason
	Addresses map[string]string      // by node; see SiteAddress
	// NOTIFICATIONS
	Assignments map[events.DirectoryID]*Assignments
}

// Key identifies an instance: one service of one node.
type Key struct{ Node, Service string }

// SiteIdentity is the site's identity as recorded in its log.
type SiteIdentity struct {
	UUID, Name string
	Number     uint16
}

// Pool is a named set of directories.
type Pool struct {
	Mirroring bool
	Settings  PoolSettings
	Tokens    map[string]Token            // by public id
	Peers     map[string]events.PeerAdded // by UUID
	// Departed are former peers whose removal has not been confirmed yet, by UUID.
	Departed map[string]events.PeerAdded
	// CopyOf is the pool of this site that this one follows or has followed. Its replicas can never be promoted; see
	// [State.CheckLocalCopy].
	CopyOf string
	// MirrorDefaults are as in [events.MirrorDefaultsSet].
	MirrorDefaults []events.TreeDefaults
}

// Token is a bootstrap token that this site has issued.
type Token struct {
	SecretHash []byte
	Expires    events.Instant
	// Bearer is the UUID of the first site that joined with the token, which admits no other site afterwards.
	Bearer string
	// Void is set when that site is removed, so that it cannot rejoin with the same token.
	Void bool
}

// Instance is a live service of a node.
type Instance struct {
	Incarnation    string
	Since          events.Instant
	FailureTimeout events.FailureTimeout // set only for a live instance
}

// Directory is the desired state of a directory.
type Directory struct {
	ID       events.DirectoryID
	Name     events.DirectoryName
	Intent   Intent
	Removing bool
	// IfEmpty makes the removal conditional on the directory having no images.
	IfEmpty bool
	Removal Removal
	// RenamedAfter is the last epoch under its former name, or zero.
	RenamedAfter uint64
	Mapping      Mapping
	// Refusal is the latest refused role change or removal.
	Refusal Refusal
	Resync  Resync
	// Proposal is the orderly promotion that awaits the consent of other sites, or zero.
	Proposal Proposal
	Settings Settings
	Journal  JournalSettings
	// SettingsUnpublished is set while its settings are defaults that no [events.DirectoryConfigured] has told the hosts.
	SettingsUnpublished bool
	// Cluster is the configured set of copies, and Quorum the last published result for its masters.
	Cluster Cluster
	Quorum  QuorumResult
	// Rescue is the site's last rescue, or zero.
	Rescue Rescue
	// SoftMasters are its current and former soft masters. Any of them may have writes to deliver.
	SoftMasters []string
	// History identifies which of the directories of this name is meant. Empty means the one whose copies are here.
	History string
	// Owned is set once the directory has been mapped as a master, and so may have issued tags.
	Owned bool
	// ClonedFrom is the point in time that a clone starts from. Created is when the directory was created here.
	ClonedFrom *events.Source
	Created    events.Instant
	// Tracked is when it was added here as a replica.
	Tracked events.Instant
}

// Proposal is an orderly promotion that waits for the consent of the other sites.
type Proposal struct {
	Sequence uint64
	At       events.Instant
	HasTimer bool // a timer expires the proposal, so At is ignored
}

// Resync is an operator's request to discard a replica's own changes.
type Resync struct {
	Last uint64 // number of the latest request
	// Wanted equals Last while the request is in force. A later promotion cancels the request, because the copy's content
	// must then be preserved.
	Wanted      uint64
	KeepRefused bool
	// Rebinds is set if the request switches to another directory of the same name.
	Rebinds bool
}

// Intent is the role that the site wants a directory to have.
type Intent struct {
	Role events.Role
	// Promoted is set when an operator has requested the master role, so that the first acquire in that role is a
	// promotion. Force is set when that needs no consent.
	Promoted, Force bool
	Replace         bool   // see [events.PromotionRequested]
	Sequence        uint64 // of the fact in DIRECTORIES
}

// Placement is how replicas are spread over nodes; see [events.PlacementConfigured].
type Placement struct {
	Throttle time.Duration
	By       events.Balance
}

// Measure is the size and progress of a copy; see [events.DirectoryMeasured].
type Measure struct {
	Node               string
	Bytes, Rate        uint64
	Complete           bool
	PrimaryUnreachable bool
	Applied            events.Position
	Quarantined        int
	History            string
	Ending             bool
}

// Refusal identifies a refused role change or removal.
type Refusal struct {
	Sequence      uint64
	Operation     string
	Code, Message string
}

// NewState returns the state of empty streams.
func NewState() *State {
	return &State{
		Pools:        map[string]*Pool{},
		Removed:      map[string]*Pool{},
		Directories:  map[events.DirectoryID]*Directory{},
		Names:        map[events.DirectoryName]events.DirectoryID{},
		Mapped:       map[Key]map[events.DirectoryID]bool{},
		Spreads:      map[string]Spread{},
		Pooled:       map[poolShare]int{},
		Placement:    Placement{DefaultThrottle, events.BalanceCount},
		Measures:     map[events.DirectoryID]Measure{},
		NodeMeasures: map[events.DirectoryID]map[string]Measure{},
		Reports:      map[events.DirectoryID]map[string]Report{},
		Commits:      map[events.DirectoryID]map[string]events.Position{},
		Retired:      map[string]bool{},
		Replaced:     map[string]int{},
		Traits:       map[Key]events.Traits{},
		Forgotten:    map[events.DirectoryID]*Directory{},
		Epochs:       map[events.DirectoryName]uint64{},
		Renamed:      map[events.DirectoryName][]events.DirectoryID{},
		Trees:        newTrees(),
		Drills:       map[string]events.DrillRecorded{},
		Instances:    map[Key]Instance{},
		Silent:       map[Key]Instance{},
		Gone:         map[Key]events.Instant{},
		Addresses:    map[string]string{},
		Assignments:  map[events.DirectoryID]*Assignments{},
	}
}

// Evolve applies one fact, whose sequence in its stream is seq. Facts that are invalid in the current state change
// nothing.
func (s *State) Evolve(seq uint64, fact events.Fact) {
	switch f := fact.(type) {
	case *events.InstanceAdded:
		k := Key{f.Node, f.Service}
		s.Instances[k] = Instance{f.Incarnation, f.At, f.FailureTimeout}
		delete(s.Silent, k)
		delete(s.Gone, k)
		s.recordAddress(f)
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
		s.ensureAssignments(r.Assignment.Directory).occupancy(r.Assignment).applyRequest(r)
	case *events.AcquireAcknowledged:
		s.ensureAssignments(f.Directory).applyAcquireAck(f)
	case *events.ReleaseAcknowledged:
		s.ensureAssignments(f.Directory).applyReleaseAck(f)
	case *events.AssignmentsRestated:
		s.ensureAssignments(f.Directory).restate(f)
	case *events.DirectoryRestated:
		s.applyRestated(f)
	case *events.FloorRaised:
		s.Floor = events.FloorRaised{Epoch: max(s.Floor.Epoch, f.Epoch), Tag: max(s.Floor.Tag, f.Tag)}
	case *events.StreamSnapshot:
		s.restore(f)
	case *events.DirectoryMeasured:
		s.applyMeasure(f)
	default:
		s.evolvePool(fact)
		s.evolveDirectory(seq, fact)
		s.evolveMapping(fact)
		s.Trees.evolve(fact)
		s.Schedules.Evolve(fact)
		s.evolveCluster(fact)
		s.evolveDrills(fact)
	}
}

// ensureAssignments returns a directory's assignments, and adds an empty record if there is none.
func (s *State) ensureAssignments(d events.DirectoryID) *Assignments {
	a := s.Assignments[d]
	if a == nil {
		a = &Assignments{Copies: map[string]uint64{}}
		s.Assignments[d] = a
	}
	return a
}

// evolvePool applies a fact about the site's identity, its placement settings, its invited keys, or a pool with its
// tokens and peers. It ignores all other facts.
func (s *State) evolvePool(fact events.Fact) {
	switch f := fact.(type) {
	case *events.SiteNumbered:
		s.Site = SiteIdentity{f.Site, f.Name, f.Number}
		s.Compacted = f.Compacted
	case *events.PlacementConfigured:
		s.reweigh(func() { s.Placement = placementOf(f) })
	case *events.PoolCreated:
		if s.Pools[f.Pool] == nil && events.CheckName(f.Pool) == nil {
			s.addPool(f)
		}
	case *events.PoolConfigured:
		s.changePool(f.Pool, func(p *Pool) { p.Settings = PoolSettings(*f) })
	case *events.MirrorDefaultsSet:
		s.changePool(f.Pool, func(p *Pool) { p.MirrorDefaults = f.Trees })
	case *events.PoolRemoved:
		s.removePool(f)
	case *events.MirrorEnabled:
		s.changePool(f.Pool, func(p *Pool) { p.Mirroring = true })
	case *events.MirrorDisabled:
		s.changePool(f.Pool, func(p *Pool) { p.Mirroring = false })
	case *events.TokenCreated:
		s.changePool(f.Pool, func(p *Pool) { p.Tokens[f.Token] = Token{SecretHash: f.SecretHash, Expires: f.Expires} })
	case *events.PeerAdded:
		s.changePool(f.Pool, func(p *Pool) { p.addPeer(f) })
	case *events.PeerRemoved:
		s.changePool(f.Pool, func(p *Pool) { p.removePeer(f) })
	case *events.KeyInvited, *events.KeyRevoked:
		s.Invited.Evolve(fact)
	case *events.PeerRemovalTold:
		if p := s.PoolOrFormer(f.Pool); p != nil {
			delete(p.Departed, f.Peer)
		}
	}
}

func (s *State) changePool(name string, change func(*Pool)) {
	if p := s.Pools[name]; p != nil {
		change(p)
	}
}

// evolveDirectory applies a fact that adds, renames or removes a directory, or that changes the directory's wanted role
// or settings. It ignores all other facts. seq is the fact's sequence in its stream. The sequence is stored with a
// requested role, a proposed promotion or a refusal, to identify that fact.
func (s *State) evolveDirectory(seq uint64, fact events.Fact) {
	switch f := fact.(type) {
	case *events.DirectoryCreated:
		s.addDirectory(&Directory{
			ID: f.Directory, Name: events.DirectoryName{Pool: f.Pool, Path: f.Path},
			Intent: Intent{Role: events.Master, Sequence: seq}, ClonedFrom: f.ClonedFrom, Created: f.At,
			Cluster: Cluster{DefaultMasters: f.DefaultMasters}, Settings: initialSettings(f.MirrorDefaults),
		})
	case *events.DirectoryTracked:
		s.addDirectory(&Directory{
			ID: f.Directory, Name: events.DirectoryName{Pool: f.Pool, Path: f.Path},
			Intent: Intent{Role: events.Slave, Sequence: seq}, History: f.History, Tracked: f.At,
			Cluster: Cluster{DefaultMasters: f.DefaultMasters}, Settings: initialSettings(f.MirrorDefaults),
		})
	case *events.DirectoryRemoved:
		s.changeDirectory(f.Directory, func(d *Directory) { s.applyRemoval(d, f) })
	case *events.DirectoryRenamed:
		s.changeDirectory(f.Directory, func(d *Directory) { s.applyRename(d, f) })
	case *events.RemovalRefused:
		s.changeDirectory(f.Directory, func(d *Directory) {
			d.Removing = false
			d.IfEmpty = false
			d.Refusal = Refusal{seq, f.Operation, f.Code, f.Message}
		})
	case *events.DirectoryForgotten:
		s.forget(f.Directory)
	case *events.PromotionRequested:
		s.changeDirectory(f.Directory, func(d *Directory) {
			d.Intent = Intent{Role: events.Master, Promoted: true, Force: f.Force, Replace: f.Replace, Sequence: seq}
			// The promotion cancels a requested resync. If that resync was to switch to a namesake, it may not have done so
			// yet. An empty History means whichever directory the copies here belong to.
			if d.Resync.Wanted > 0 && d.Resync.Rebinds {
				d.History = ""
			}
			d.Resync.Wanted = 0
			d.Proposal = Proposal{}
		})
	case *events.DemotionRequested:
		s.changeDirectory(f.Directory, func(d *Directory) {
			d.Intent = Intent{Role: events.Slave, Sequence: seq}
			// The directory is to follow its next primary.
			d.Settings.Paused = false
			d.Settings.Ended = events.DirectoryEnd{}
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
			earlierRebinds := d.Resync.Wanted > 0 && d.Resync.Rebinds
			d.Resync = Resync{Last: f.Number, Wanted: f.Number, KeepRefused: f.KeepRefused, Rebinds: f.History != "" || earlierRebinds}
			d.History = cmp.Or(f.History, d.History)
		})
	case *events.DirectoryConfigured:
		s.changeDirectory(f.Directory, func(d *Directory) {
			d.Settings = settingsOf(f)
			d.SettingsUnpublished = false
		})
	case *events.JournalConfigured:
		s.changeDirectory(f.Directory, func(d *Directory) { d.Journal = JournalSettings(*f) })
	}
}

// addDirectory adds d to the state. If the name or ID is invalid or taken, it silently does nothing, because a fact
// that is already in the stream cannot be rejected. If a removed directory had the same ID, d inherits that directory's
// fences.
func (s *State) addDirectory(d *Directory) {
	id, name := d.ID, d.Name
	clean, err := events.CleanPath(name.Path)
	validName := err == nil && clean == name.Path && events.CheckName(name.Pool) == nil
	validID := id != "" && events.Token(string(id)) == string(id)
	_, nameTaken := s.Names[name]
	idTaken := s.Directories[id] != nil
	if !validName || !validID || nameTaken || idTaken {
		return
	}

	if former := s.Forgotten[id]; former != nil {
		d.Mapping = former.Mapping.onlyFences()
	}
	d.SettingsUnpublished = d.Settings != Settings{}
	delete(s.Forgotten, id)
	s.Directories[id] = d
	s.Names[name] = id
}

func (s *State) changeDirectory(id events.DirectoryID, change func(*Directory)) {
	if d := s.Directories[id]; d != nil {
		change(d)
	}
}

// forget completes a removal: it moves the directory to Forgotten, and frees its name.
func (s *State) forget(id events.DirectoryID) {
	s.changeDirectory(id, func(d *Directory) {
		s.addAllLoads(d, -1)
		s.unmap(d)
		delete(s.Directories, id)
		delete(s.Names, d.Name)
		d.Removing = true
		s.Forgotten[id] = d
		s.Epochs[d.Name] = max(s.Epochs[d.Name], d.Mapping.epoch())
	})
}

// DirectoriesIn counts the directories of a pool.
func (s *State) DirectoriesIn(pool string) int {
	n := 0
	for d := range maps.Values(s.Directories) {
		if d.Name.Pool == pool {
			n++
		}
	}
	return n
}

// CheckName validates and normalises the name of a directory.
func CheckName(n events.DirectoryName) (events.DirectoryName, error) {
	if err := events.CheckName(n.Pool); err != nil {
		return n, fault.New(fault.Usage, "pool: %w", err)
	}
	if !strings.HasPrefix(n.Path, "/") {
		return n, fault.New(fault.Usage, "directory: the path %q is not absolute", n.Path)
	}
	path, err := events.CleanPath(n.Path)
	if err != nil {
		return n, fault.New(fault.Usage, "directory: %w", err)
	}
	return events.DirectoryName{Pool: n.Pool, Path: path}, nil
}

// IsID reports whether s has the form of an ID that a site generates.
func IsID(s string) bool {
	return s != "" && len(s) <= 64 && events.Token(s) == s
}

// NoPoolError returns the error for an unknown pool.
func NoPoolError(pool string) error { return fault.New(fault.NotFound, "there is no pool %q", pool) }

// Find returns a directory by name.
func (s *State) Find(name events.DirectoryName) (*Directory, error) {
	if s.Pools[name.Pool] == nil {
		return nil, NoPoolError(name.Pool)
	}
	id, ok := s.Names[name]
	if !ok {
		return nil, fault.New(fault.NotFound, "there is no directory %s", name)
	}
	if s.Directories[id].IsKept() {
		return nil, fault.New(fault.NotFound, "there is no directory %s: %s", name, KeptText(name))
	}
	return s.Directories[id], nil
}

// FindActive is like Find, but fails for a directory that is being removed.
func (s *State) FindActive(name events.DirectoryName) (*Directory, error) {
	d, err := s.Find(name)
	if err == nil && d.Removing {
		return nil, fault.New(fault.Busy, "the directory %s is being removed", name)
	}
	return d, err
}

// CheckNameFree returns an error if a name is taken.
func (s *State) CheckNameFree(name events.DirectoryName) error {
	id, taken := s.Names[name]
	if !taken {
		return nil
	}
	d := s.Directories[id]
	switch {
	case d.Removing:
		return fault.New(fault.Busy, "the directory %s is being removed: try again when that is done", name)
	case d.IsKept():
		return fault.New(fault.Busy, "the name %s is not free: %s", name, KeptText(name))
	case d.HasEnded():
		return fault.New(fault.Exists, "the directory %s exists already: it is the copy of one that site %s has removed; choose another name, or delete that copy: `%s`",
			name, d.Settings.Ended.Site, hints.Command("mirror", "remove", "--ended", hints.Directory(name.String())))
	case d.Intent.Role == events.Slave:
		return fault.New(fault.Exists, "the directory %s exists already: it follows a peer", name)
	}
	return fault.New(fault.Exists, "the directory %s exists already: it is primary here", name)
}

// PathsIn returns the paths of a pool's directories.
func (s *State) PathsIn(pool string) iter.Seq[string] {
	return func(yield func(string) bool) {
		for name := range s.Names {
			if name.Pool == pool && !yield(name.Path) {
				return
			}
		}
	}
}

// Plural formats a number with its noun.
func Plural(n int, one, many string) string {
	if n == 1 {
		return "1 " + one
	}
	return fmt.Sprintf("%d %s", n, many)
}
