package salvage

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/store"
)

// Role is what a copy was to its site.
type Role string

// The roles.
const (
	Primary Role = "primary" // this site wrote last, at this node or another
	Replica Role = "replica"
	Side    Role = "side" // a vault, or a replaced or a staging copy
	Unknown Role = "unknown"
)

// source is an open copy, with a summary of its journal after the checkpoint.
type source struct {
	folder *Folder
	name   string
	store  *store.Store
	// journal is the name of the journal stream of the copy's directory. stream is the same name if the entries of that
	// stream continue this copy's checkpoint, and is otherwise empty.
	journal, stream string
	local           *source // the content of its local images, once it was needed

	// Set by survey.
	reading
	operations []operation             // those that took effect
	written    map[events.ImageID]bool // the images whose data have changed
	// The times of the last write to any image, up to the checkpoint and up to the end. Zero is unknown.
	checkpointTime, endTime events.Instant
}

// operation is an intent, at the place where it took effect.
type operation struct {
	events.Event
	position  events.Position
	lastWrite events.Instant // before it
}

// open opens the copy in the named folder below replicas/ for reading. In the result, journal always names the
// directory's journal stream. stream has the same name only if that stream's entries continue the copy's checkpoint. It
// is empty for a secondary copy, such as a vault, or if the store says that the stream no longer belongs to it.
func (f *Folder) open(name string) (*source, error) {
	st, err := store.OpenReadOnly(f.path(name))
	if err != nil {
		return nil, err
	}
	s := &source{folder: f, name: name, store: st, written: map[events.ImageID]bool{}}
	id := st.Identity()
	s.journal = events.JournalStream(id.Name, id.Directory)
	switch {
	case strings.HasSuffix(name, store.LocalDir("")):
		s.journal = events.LocalStream(id.Name, id.Directory)
		s.stream = s.journal
	// isSide recognizes a secondary copy. NewJournal creates nothing: it reports that the stream is no longer this copy's.
	case !isSide(name) && !st.NewJournal():
		s.stream = s.journal
	}
	return s, nil
}

func (s *source) close() {
	if s.local != nil {
		s.local.close()
	}
	_ = s.store.Close() // it was only read
}

// survey reads the journal after the copy's checkpoint, and stores a summary in s: the operations that took effect, the
// images that were written, the time of the last write, and where the journal ends. It refuses a copy whose first sync
// or resync is unfinished.
func (s *source) survey(ctx context.Context) (err error) {
	if !s.store.Consistent() {
		return fault.New(fault.NotReady, "the sync of this copy of %s is unfinished, so its images are no disks that ever existed: use another copy, or a backup",
			s.store.Identity().Name)
	}
	started := map[events.Position]events.Event{} // the intents of unfinished operations
	for _, o := range s.store.Unfinished() {
		started[o.Started] = o.Intent
	}
	s.checkpointTime = s.checkpointWritten()
	s.endTime = s.checkpointTime

	s.reading, err = s.read(ctx, func(e entry) error {
		switch event := e.Event.(type) {
		case events.Flushed:
		case events.OperationStarted:
			started[e.position] = event.Intent
		case events.OperationFinished:
			if intent := started[event.Started]; intent != nil && event.Failure == "" {
				s.operations = append(s.operations, operation{Event: intent, position: e.position, lastWrite: s.endTime})
			}
			delete(started, event.Started)
		default:
			if image, _, _, ok := events.Range(event); ok {
				s.written[image] = true
				s.endTime = e.time
			} else {
				s.operations = append(s.operations, operation{Event: event, position: e.position, lastWrite: s.endTime})
			}
		}
		return nil
	})
	return err
}

// role returns the role that the copy had: primary, replica, or a secondary copy such as a vault. The copy was the
// primary if this site has made the last claim in its history.
func (s *source) role() Role {
	switch own := s.folder.node.Site.UUID; {
	case isSide(s.name):
		return Side
	case own == "" || len(s.claims) == 0:
		return Unknown
	case s.claims[len(s.claims)-1].Site == own:
		return Primary
	}
	return Replica
}

// promotedOver returns a warning for the user if another site was promoted by force over the primary of this copy, and
// otherwise "". The copy shows such a promotion only if the replaced primary has learned of it, and has noted it in its
// last claim.
func (s *source) promotedOver() string {
	if len(s.claims) == 0 {
		return ""
	}
	note := s.claims[len(s.claims)-1].Note()
	if note.ReplacedBy == "" {
		return ""
	}
	return fmt.Sprintf("site %s was promoted over this copy at %s, and may have later writes",
		note.ReplacedBy, note.PromotedAt.Time().UTC().Format(time.RFC3339))
}

// newerElsewhere returns a message that says why there may be writes that are newer than this copy and its journal,
// such as at another node or site. It returns "" if nothing suggests that.
func (s *source) newerElsewhere() string {
	node := s.folder.node
	nodes := map[string]bool{} // this site's nodes that have owned the directory
	for _, claim := range s.claims {
		if claim.Site == node.Site.UUID {
			nodes[claim.Node] = true
		}
	}
	soft, _ := os.ReadDir(node.SoftDir(s.store.Identity().Directory)) // most nodes have none
	switch {
	case isSide(s.name): // a secondary copy, such as a vault, is exported only if the operator has asked for it by name
	case len(soft) > 0:
		return "this node was a soft master, and the writes that it had not delivered are left out"
	case s.folder.clustered, s.absent && len(nodes) > 1: // absent: this data folder has no journal for the copy
		return "another node of the site may have later writes: compare their positions"
	case s.role() == Primary && s.claims[len(s.claims)-1].Reason == events.TagDemoted:
		return "this site was demoted, so another may have later writes"
	case slices.Contains(s.folder.copies, store.StagingDir(s.name)):
		return "a resync was about to replace this copy"
	}
	return ""
}

// unlisted returns messages that say why the copy's last checkpoint may lack some of the directory's images and
// snapshots: later operations have created or renamed some, the journal is incomplete, or the copy is empty.
func (s *source) unlisted() (problems []string) {
	var names []string
	for _, o := range s.operations {
		if name := effectOf(o.Event).name; name != "" {
			names = append(names, name)
		}
	}
	if len(names) > 0 {
		problems = append(problems, fmt.Sprintf("operations after the last checkpoint gave names that only a running node can serve: %s",
			strings.Join(names, ", ")))
	}
	if s.end.Position == 0 {
		problems = append(problems, "the copy is empty: its creation or its sync is unfinished")
	} else if s.broken != "" {
		problems = append(problems, fmt.Sprintf("%s: what was created after %v is unknown", s.broken, s.end.Position))
	}
	return problems
}

// effect is what an operation changes, as far as that matters to an export.
type effect struct {
	what     string
	all      bool // it may change any image, and what any name means
	images   []events.ImageID
	snapshot events.SnapshotID // it loses its name
	name     string            // that it gives: IMAGE or @SNAPSHOT
}

// effectOf says which images, snapshots and names an operation changes, as far as that matters to an export. It returns
// the zero value for an operation that changes only settings or restore points. For an operation that it does not list,
// it assumes that everything may have changed.
func effectOf(intent events.Event) effect {
	on := func(what, name string, images ...events.ImageID) effect {
		return effect{what: what, name: name, images: images}
	}
	switch e := events.EffectOf(intent).(type) {
	case events.MetadataSet, events.MetadataRemoved, events.SnapshotProtected, events.SnapshotUnprotected,
		events.SnapshotLimitChanged, events.SnapshotsFrozen, events.ScheduleSet, events.ScheduleRemoved, events.JobChanged,
		events.HistoryConfigured, events.RestorePointSet, events.RestorePointsDropped:
		return effect{}
	case events.ImageCreated:
		return on("a creation", e.Name)
	case events.ImageCloned:
		return on("a clone", e.Name)
	case events.ImageLinked:
		return on("a link", e.Name)
	case events.ImageRenamed:
		return on("a rename", e.To, e.Image)
	case events.ImageUnlinked:
		return on("an unlink", "", e.Image)
	case events.ImageRemoved:
		return on("a removal", "", e.Image)
	case events.ImageResized:
		return on("a resize", "", e.Image)
	case events.ImageFilled:
		return on("an import", "", e.Image)
	case events.FeatureChanged:
		return on("a change of a feature", "", e.Image)
	case events.SnapshotRolledBack:
		return on("a rollback", "", e.Image)
	case events.SnapshotsCreated:
		return on("a snapshot", "@"+e.Name, e.Images...)
	case events.SnapshotRemoved:
		return effect{what: "a removal", snapshot: e.Snapshot}
	case events.SnapshotRenamed:
		return effect{what: "a rename", snapshot: e.Snapshot, name: "@" + e.Name}
	}
	return effect{what: "a step of a commit, a flatten or a restore", all: true}
}
