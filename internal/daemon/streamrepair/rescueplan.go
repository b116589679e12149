package streamrepair

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/cluster/site"
	"tidemark/internal/proto/hints"
	"tidemark/internal/store"
)

// rescueTagSkip is how far a rescue skips ahead in tags. 512 generations are more than the lost nodes can have used
// without this node, even with a forced promotion, which skips 256. Clients compare positions without chains, so no tag
// may be claimed twice.
const rescueTagSkip = 512 * (events.MaxSiteNumber + 1)

// Source is the data from which a rescued directory continues.
type Source string

// The sources.
const (
	FromCopy    Source = "copy"    // the node's copy, and the journal after it
	FromJournal Source = "journal" // the journal alone, which has the whole history
	// FromCheckpoint is the copy alone, because the journal does not continue it to the known end. The journal is
	// discarded.
	FromCheckpoint Source = "checkpoint"
	FromNothing    Source = "none" // the node has no copy, and cannot build one
)

// RescuedDirectory is the outcome of a rescue for one directory.
type RescuedDirectory struct {
	Name   string      `json:"name"`
	Role   events.Role `json:"role"`
	Source Source      `json:"source"`
	// Position is the last entry that the node has, and Time when that was written.
	Position events.Position `json:"position"`
	Time     events.Instant  `json:"time"`
	// Missing is set if another node or site is known to have had later entries. Entries may be missing even if it is
	// false.
	Missing bool `json:"missing"`
	// Unreadable is set if the last messages of one of its journals cannot be read. They may hold later entries.
	Unreadable bool         `json:"unreadable,omitempty"`
	Notes      []prose.Text `json:"notes"`

	above        events.Tag
	moveCopyAway bool
}

// localData is the data that the node has of a directory.
type localData struct {
	folder          string
	copy            store.Summary // zero if there is none, or it is unusable
	unusable        bool          // the folder holds a copy that is damaged or incomplete
	hasLocalJournal bool          // there is a journal of local images
	openErr         error         // why the copy cannot be opened, although its summary can be read
	content         contentCheck
	// end and tags are those of the copy after replaying all of the journal that continues it.
	end    events.Mark
	tags   []events.TagClaimed
	broken bool // the journal lacks entries, or has another history
	// lacksContent is set with broken if the entry after end refers to content that the node does not have.
	lacksContent bool
}

// source returns the data from which the directory can continue.
func (local localData) source() Source {
	copied := local.copy.Committed.Position > 0
	switch {
	case copied && local.broken:
		return FromCheckpoint
	case copied:
		return FromCopy
	case local.end.Position > 0 && !local.broken:
		return FromJournal
	}
	return FromNothing
}

// cluster is the state of all nodes according to the streams of the surviving node.
type cluster struct {
	site      site.Site
	node      string // the survivor
	nodes     map[string]bool
	retired   map[string]bool
	alive     map[[2]string]*events.InstanceAdded // by node and service
	followers map[events.DirectoryID][]*events.PositionCommitted
	settings  map[events.DirectoryID]*events.ClusterConfigured
	tags      map[events.DirectoryID]events.Tag // the highest that any fact names
	// incomplete names the streams whose last messages the survivor cannot read.
	incomplete []string
}

// cluster returns what the readable facts of all control streams say about the site's nodes, and about the followers,
// settings and tags of its directories. node is the surviving node that is being rescued.
func (s *survey) cluster(node string) *cluster {
	c := &cluster{
		site: s.identity(), node: node, nodes: map[string]bool{}, retired: map[string]bool{}, alive: map[[2]string]*events.InstanceAdded{},
		followers: map[events.DirectoryID][]*events.PositionCommitted{}, settings: map[events.DirectoryID]*events.ClusterConfigured{},
		tags: map[events.DirectoryID]events.Tag{},
	}
	for _, rem := range s.streams {
		rem.facts(c.apply)
	}
	return c
}

// apply updates what is known of the cluster's nodes and directories with one fact of any control stream.
func (c *cluster) apply(fact events.Fact) {
	switch f := fact.(type) {
	case *events.InstanceAdded:
		c.nodes[f.Node] = true
		c.alive[[2]string{f.Node, f.Service}] = f
	case *events.InstanceRemoved:
		if k := [2]string{f.Node, f.Service}; c.alive[k] != nil && c.alive[k].Incarnation == f.Incarnation {
			delete(c.alive, k)
		}
	case *events.LeaseRenewed:
		c.nodes[f.Node] = true
	case *events.NodeRetired:
		c.retired[f.Node] = true
	case *events.ClusterConfigured:
		c.settings[f.Directory] = f
	case *events.PositionCommitted:
		c.followers[f.Directory] = append(c.followers[f.Directory], f)
		c.tags[f.Directory] = max(c.tags[f.Directory], f.Mark.Position.Tag())
	case *events.AcquireAcknowledged:
		c.tags[f.Directory] = max(c.tags[f.Directory], f.Mark.Position.Tag())
	case *events.AssignmentsRestated:
		c.tags[f.Directory] = max(c.tags[f.Directory], f.Tag)
	case *events.DirectoryRescued:
		c.tags[f.Directory] = max(c.tags[f.Directory], f.Above)
	}
}

// lostNodes returns the other nodes of the site, by name.
func (c *cluster) lostNodes() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(c.nodes)), func(node string) bool { return node == c.node || c.retired[node] })
}

// retirementFacts returns, by stream, the facts that remove the lost nodes from a site that is being rescued. They also
// mark every service as stopped, and remove the followers at the other nodes, so that no journal waits for those
// copies.
func (c *cluster) retirementFacts(at events.Instant) map[string][]events.Fact {
	facts := map[string][]events.Fact{}
	for _, node := range c.lostNodes() {
		facts[events.StreamPools] = append(facts[events.StreamPools], &events.NodeRetired{Node: node, At: at})
	}
	for _, f := range c.alive {
		facts[events.StreamInstances] = append(facts[events.StreamInstances],
			&events.InstanceRemoved{Node: f.Node, Service: f.Service, Incarnation: f.Incarnation, Reason: "left", At: at})
	}
	for _, f := range slices.Concat(slices.Collect(maps.Values(c.followers))...) {
		node, inSite := strings.CutPrefix(f.Client, c.site.Name+".")
		atOtherNode := inSite && node != c.node && c.nodes[node]
		if atOtherNode && f.State != events.ClientRemoved {
			removed := *f
			removed.State = events.ClientRemoved
			removed.Registered = false
			removed.Incarnation = ""
			removed.Epoch = 0
			removed.At = at
			facts[events.StreamPositions] = append(facts[events.StreamPositions], &removed)
		}
	}
	return facts
}

// decide returns how a directory continues when one surviving node of a cluster is rescued: from which data, in which
// role and at which position, with notes for the operator on what is lost. e is what the streams and copies show about
// the directory, and local is the node's own copy and journal.
func (c *cluster) decide(d *directory, e *evidence, local localData) RescuedDirectory {
	r := RescuedDirectory{Name: d.name.String(), Role: d.role, Source: local.source(), Notes: []prose.Text{}}
	r.Unreadable = slices.Contains(c.incomplete, events.JournalStream(d.name, d.id)) ||
		slices.Contains(c.incomplete, events.LocalStream(d.name, d.id))
	highest := max(c.tags[d.id], local.end.Position.Tag(), local.copy.Safe.Position.Tag())
	if e.tag != nil {
		highest = max(highest, e.tag.Tag)
	}
	r.above = highest + c.tagSkip() // the directory's next tag must be higher than this
	c.decideRole(&r, local, highest > 0)
	if r.Source != FromNothing {
		r.Position = local.end.Position
		r.Time = local.end.Time
	}
	r.noteDoubts(local)
	r.moveCopyAway = local.unusable && (r.Source == FromJournal || r.Source == FromNothing)

	// A follower of a primary may have reported entries that this node lacks.
	for _, f := range c.followers[d.id] {
		if d.role != events.Master || f.State == events.ClientRemoved {
			continue
		}
		hasMoreEntries := r.Source == FromNothing || f.Mark.Entries > local.end.Entries
		if f.Mark.Position <= r.Position || !hasMoreEntries {
			continue
		}
		r.Missing = true
		switch {
		case f.Site == c.site.UUID:
			r.addNote("%s had it up to %v", f.Client, f.Mark.Position)
		case r.Source == FromNothing:
			r.addNote("replica %s has it up to %v", f.Client, f.Mark.Position)
		default:
			r.addNote("replica %s has it up to %v: to keep that, promote it there with --force, and resync here", f.Client, f.Mark.Position)
		}
	}

	if local.hasLocalJournal && r.Role == events.Master && len(local.tags) > 0 {
		if lastHost := local.tags[len(local.tags)-1].Node; lastHost != c.node {
			r.addNote("its local images were at node %s, and are empty unless their journal still holds all their content", lastHost)
		}
	}
	if settings := c.settings[d.id]; settings != nil {
		if settings.SoftMaster != "" && settings.SoftMaster != c.node {
			r.addNote("writes that the soft master %s had not delivered are lost", settings.SoftMaster)
		}
		if settings.Masters+settings.Slaves > 1 {
			r.addNote("it has one copy from now on; after growing, %s", howCopiesReturn(r.Name, settings))
		}
	}
	return r
}

// howCopiesReturn returns advice on how a rescued directory gets back the copies that it had under its former settings,
// once the site has more nodes again. If the number of masters came from a default, the advised command does not set
// that number, because an explicit number would replace the default.
func howCopiesReturn(name string, had *events.ClusterConfigured) prose.Text {
	masters := fmt.Sprint(had.Masters)
	slaves := fmt.Sprint(had.Slaves)
	switch {
	case had.DefaultMasters == 0:
		return "`" + hints.Command("cluster", "set", name, "--masters", masters, "--slaves", slaves) + "` restores the others"
	case had.Slaves == 0:
		return "its masters return by themselves"
	}
	return "its masters return by themselves, and `" + hints.Command("cluster", "set", name, "--slaves", slaves) + "` restores its slaves"
}

// tagSkip returns how far a rescued directory's tags skip ahead of the highest known tag, so that they differ from any
// tag that the lost nodes have claimed. The distance grows with the number of lost nodes whose names sort before the
// survivor's. So if two nodes of one site are both rescued, they claim different tags too.
func (c *cluster) tagSkip() events.Tag {
	lead := events.Tag(rescueTagSkip)
	for _, node := range c.lostNodes() {
		if node < c.node {
			lead += rescueTagSkip
		}
	}
	return lead
}

// decideRole sets the role in which a rescued directory continues, and adds a note to r for the operator. The directory
// stays primary only if this node has its content, and its history here does not end with a demotion or another site's
// tag. The recorded role alone is not enough, because the node's replicas of the control streams and of the journal may
// have lagged by different amounts. opened is set if any tag of the directory is known, which shows that it has been
// opened.
func (c *cluster) decideRole(r *RescuedDirectory, local localData, opened bool) {
	wasPrimary := r.Role == events.Master
	if len(local.tags) > 0 && !c.owns(local.tags[len(local.tags)-1]) {
		r.Role = events.Slave
	}
	if r.Role == events.Slave && r.Source == FromJournal { // only a primary builds its copy from the journal
		r.Source = FromNothing
	}

	switch {
	case r.Source == FromNothing && !wasPrimary:
		r.addNote("this node has no copy of it: it is copied again from its primary")
	case r.Source == FromNothing && opened:
		r.Role = events.Slave
		r.addNote("THIS NODE HAS NO COPY OF IT, and it is primary no longer: promote a replica at another site with --force, or remove it with `%s`",
			hints.Command("mirror", "remove", r.Name))
	case r.Source == FromNothing:
		r.addNote("nothing shows that it was ever opened")
	case wasPrimary && r.Role == events.Slave:
		r.addNote("its history here ends while this site was not primary, so it is a replica: `%s` makes it writable",
			hints.Command("mirror", "promote", "--force", hints.Directory(r.Name)))
	case wasPrimary && r.Source == FromCheckpoint:
		r.addNote("the journal here does not continue this node's copy, and is given up: all after %v is lost, though the images may hold parts of it",
			local.end.Position)
	}
}

// noteDoubts adds the notes on why the node's data may not give the directory that the operator expects.
func (r *RescuedDirectory) noteDoubts(local localData) {
	if local.lacksContent {
		r.addNote("the content of an import or a restore is not in the journal, and this node does not have it")
	}
	if local.openErr != nil {
		r.addNote("ITS COPY HERE CANNOT BE OPENED: %v", local.openErr)
	}
	if last := len(local.tags) - 1; last >= 0 && local.tags[last].Note().ReplacedBy != "" {
		r.addNote("site %s was promoted over it, and may have later writes", local.tags[last].Note().ReplacedBy)
	}
}

// owns reports whether a claim makes this site the primary.
func (c *cluster) owns(t events.TagClaimed) bool {
	return t.Site == c.site.UUID && t.Reason != events.TagDemoted
}

func (r *RescuedDirectory) addNote(format string, args ...any) {
	r.Notes = append(r.Notes, prose.Sprintf(format, args...))
}

// takeOverFacts returns the facts for DIRECTORIES that make the surviving node of a rescue a directory's only host.
// They set the role that the rescue has decided, reduce the directory to one copy, unassign its standbys, and assign it
// to the node with a new epoch.
func (c *cluster) takeOverFacts(d *directory, e *evidence, r RescuedDirectory, at events.Instant) []events.Fact {
	id, pool := d.id, d.name.Pool
	facts := []events.Fact{&events.DirectoryRescued{Directory: id, Pool: pool, Above: r.above, Reset: r.Source == FromCheckpoint, At: at}}
	// No role change was requested. The refusal is used only because this fact sets the directory's role.
	if r.Role != d.role {
		facts = append(facts, &events.RoleChangeRefused{
			Directory: id, Pool: pool, Role: r.Role, Operation: placeholder, At: at,
			Code: string(fault.NotReady), Message: "the rescued node has no copy that it could be primary with",
		})
	}
	if was := c.settings[id]; was != nil {
		facts = append(facts,
			&events.ClusterConfigured{Directory: id, Pool: pool, Masters: 1, DefaultMasters: was.DefaultMasters, At: at},
			&events.QuorumChanged{Directory: id, Pool: pool, Outcome: events.OutcomeAgreed, At: at})
	}
	for _, node := range slices.Sorted(maps.Keys(d.copies)) {
		if d.copies[node].node != "" {
			facts = append(facts, &events.CopyUnmapped{Directory: id, Pool: pool, Node: node, At: at})
		}
	}
	return append(facts, &events.DirectoryMapped{Directory: id, Pool: pool, Node: c.node, Role: r.Role, Epoch: e.epoch + 1, At: at})
}
