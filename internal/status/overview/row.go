package overview

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/hints"
)

// Row is one directory as `status` shows it. Its keys are part of the interface.
type Line struct {
	Mirror
	Mapping    string `json:"mapping"`
	Durability string `json:"durability"`
	Bytes      uint64 `json:"journal_bytes"`
	BytesLimit uint64 `json:"journal_limit_bytes"`
	// Jobs are the jobs that are not concluded. `status` lists them for the whole site.
	Jobs []api.Job `json:"-"`
}

// errNoHost is the error of a directory that no report names.
var errNoHost = errors.New("no node hosts it: is the journal or replayer service of a node running?")

// RowOf combines a directory's entry in the map with its host's status. status is nil if no host reported it.
func LineOf(d api.Directory, status *api.Status) Line {
	if status == nil {
		why := errNoHost
		if d.Error != "" {
			why = errors.New(d.Error)
		}
		return Line{Mirror: Unheld(d, why, true), Mapping: d.State}
	}
	return Line{
		Mirror: Mirrored(d, *status), Mapping: d.State,
		Durability: status.Durability, Bytes: status.Bytes, BytesLimit: status.BytesLimit, Jobs: status.Jobs,
	}
}

// RowOfStatus returns the row of a properly mapped directory, from its host's report alone.
func RowOfStatus(s api.Standing) Line {
	return LineOf(api.Directory{
		ID: s.ID, Name: s.Name, Role: s.Role, Node: s.Node, State: Mapped, Following: s.Following,
	}, &s.Status)
}

// Pool returns the directory's pool.
func (m Mirror) Pool() string {
	pool, _, _ := strings.Cut(m.Directory, "/")
	return pool
}

// DefaultRPO is how far a replica without a target RPO may lag, beyond its delay, before it needs attention.
const DefaultRPO = 10 * time.Second

// Worst returns the rank of a directory's worst problem. wrong is false for a healthy directory.
func (d Line) Worst() (rank Rank, wrong bool) {
	var ranks []Rank
	for _, w := range d.Worries() {
		ranks = append(ranks, w.Rank)
	}
	for _, t := range d.sharedCauses() {
		ranks = append(ranks, t.rank())
	}
	if len(ranks) == 0 {
		return 0, false
	}
	return slices.Min(ranks), true
}

// Healthy reports whether nothing about a directory needs attention.
func (d Line) Well() bool {
	_, wrong := d.Worst()
	return !wrong
}

// Warnings returns the warnings specific to this directory. [SharedWarnings] has the rest.
func (d Line) Worries() []Warning {
	var found []Warning
	if w, wrong := d.stateWarning(); wrong {
		found = append(found, w)
	}
	found = slices.Concat(found, d.damageWarnings(), d.jobWarnings(), d.synchronyWarnings(), d.clusterWarnings(), d.clientWarnings())
	for _, c := range d.Nodes {
		if c.FullDisk != "" {
			found = append(found, d.warning(Broken, freeSpaceReplicaHint, "at %s %s", c.Node, c.FullDisk))
		}
	}
	if d.Lag.Seconds > d.LagAllowed() && d.Lag.Unheard == 0 && d.Outage == nil && d.FullDisk == "" && d.Place == 0 && !d.isPaused() {
		found = append(found, d.warning(Lagging, hints.Command("mirror", "status", d.Directory),
			"lagging: %s behind its primary (%s)", Seconds(d.Lag.Seconds), Behind(d.Lag)))
	}
	if d.BytesLimit > 0 && d.Bytes > d.BytesLimit/10*9 {
		found = append(found, d.warning(Lagging, "see which client it waits for: "+hints.Command("journal", "status", d.Directory),
			"its journal is almost full: %s of %s", Size(d.Bytes), Size(d.BytesLimit)))
	}
	for i, w := range found {
		found[i] = mergeFileLimit(w)
	}
	return found
}

// jobWarnings reports the jobs that an error has paused, at the site where they can be resumed.
func (d Line) jobWarnings() []Warning {
	var found []Warning
	for _, j := range d.Jobs {
		if !j.Troubled() || d.Role != events.Master {
			continue
		}
		rank := Moving
		if j.Type == events.JobRestore { // the directory takes no writes meanwhile
			rank = Broken
		}
		found = append(found, Warning{rank, Attention{
			j.Name, fmt.Sprintf("job %s is paused by an error: %s", j.Type, j.Error),
			hints.Command("job", "resume", j.Name) + Or + hints.Command("job", "cancel", j.Name),
		}})
	}
	return found
}

// Hints for a full disk. Nothing can be discarded at a replica.
const (
	freeSpaceHint        = "discard or remove what is not needed, or enlarge the disk"
	freeSpaceReplicaHint = "make room on that disk, or enlarge it"
)

// stateWarning returns the warning for a directory's state, if there is one.
func (d Line) stateWarning() (Warning, bool) {
	switch {
	case d.Outage != nil: // SharedWarnings reports it once for all directories
	case string(d.State) == string(events.OutcomeNoQuorum) && d.lacksMasters(): // clusterWarnings reports it
	case d.State == SplitBrain:
		return d.warning(Grave, d.splitHint(), "split_brain: %s", d.Error), true
	case d.FullDisk != "" && (d.Role == events.Slave || d.State == Errored):
		return d.warning(Broken, freeSpaceReplicaHint, "%s", d.FullDisk), true
	case d.FullDisk != "":
		return d.warning(Broken, freeSpaceHint, "%s", d.FullDisk), true
	case d.State == Errored:
		return d.warning(Grave, cmp.Or(remedy(d.Error), d.retryHint()), "error: %s", d.Error), true
	case d.State == Disconnected:
		return d.warning(Broken, cmp.Or(remedy(d.Error), hints.Command("mirror", "resync", d.Directory)), "disconnected: %s", d.Error), true
	case d.State == Stalled && d.Primary != "":
		return d.warning(Broken, "look at site "+d.Primary+" and the link to it", "stalled: %s", d.Error), true
	case d.State == Stalled && d.Ahead != nil: // reported by a follower, which sees only its neighbors
		return d.warning(Broken, "look at each site up to the primary, and the links between them", "stalled: %s", d.Error), true
	case d.State == Stalled && strings.HasPrefix(d.Error, "directory "+d.Directory): // a node has it, and cannot open it
		return d.warning(Broken, cmp.Or(remedy(d.Error), "it is tried again by itself; if it stays, look at what it names and the log of its node"), "stalled: %s", d.Error), true
	case d.State == Stalled:
		return d.warning(Broken, cmp.Or(remedy(d.Error), "start a node with its copy"), "stalled: %s", cmp.Or(d.Error, "no node holds it")), true
	case d.State == Resync && d.Place > 0:
		return d.warning(Busy, "nothing: it goes on by itself", "resync: %s", d.Description), true
	case d.State == Resync && d.Error != "":
		return d.warning(Broken, "look at the link to its primary"+Or+"promote it at the site that has what is wanted", "resync: %s", d.Error), true
	case d.State == Resync:
		return d.warning(Busy, "nothing: it goes on by itself", "resync: %s", Copied(d.Progress)), true
	case d.Error != "":
		return d.warning(Broken, remedy(d.Error), "%s: %s", d.ShownState(), d.Error), true
	case d.Mapping != Mapped:
		return d.warning(Moving, "", "it is not where it should be yet: %s", d.Mapping), true
	}
	return Warning{}, false
}

// remedy returns the commands that an error names in backquotes; empty if it names none.
func remedy(message string) string {
	var commands []string
	for i, part := range strings.Split(message, "`") {
		if i%2 == 1 && strings.HasPrefix(part, "tidemark ") {
			commands = append(commands, part)
		}
	}
	return strings.Join(commands, Or)
}

// retryHint describes how an error is retried, and what to check if it persists.
func (d Line) retryHint() string {
	switch d.Role {
	case events.Slave, events.SoftSlave, events.SoftMaster:
		return "it is tried again by itself; if it stays, look at what it names and the link"
	case events.Master:
		return "it is opened again by itself; if it stays, look at the disk and the log of node " + d.Node
	}
	return ""
}

// splitHint returns the commands that resolve a split brain.
func (d Line) splitHint() string {
	if d.Split != nil && len(d.Split.Resolve) > 0 {
		return strings.Join(d.Split.Resolve, Or)
	}
	return "see how: " + hints.Command("mirror", "status", d.Directory)
}

func (d Line) warning(rank Rank, do, format string, args ...any) Warning {
	return Warning{rank, Attention{d.Directory, fmt.Sprintf(format, args...), do}}
}

// LagAllowed returns the acceptable lag in seconds. A configured delay does not count as lag.
func (d Line) LagAllowed() float64 {
	return d.Delay + cmp.Or(d.TargetRPO, DefaultRPO.Seconds())
}

// sortRows sorts by name.
func sortRows(rows []Line) {
	slices.SortFunc(rows, func(a, b Line) int { return strings.Compare(a.Directory, b.Directory) })
}

// damageWarnings reports the quarantined images, unreadable ranges and stray files of a directory's copy.
func (d Line) damageWarnings() []Warning {
	var found []Warning
	for _, a := range d.Aside {
		shows := "it shows what was before that"
		if a.Absent {
			shows = "nothing of it is here"
		}
		found = append(found, d.warning(Grave, d.quarantineHint(), "image %s was quarantined: it lacks everything from %v on, and %s: %s", a.Image, a.From, shows, a.Cause))
	}
	if len(d.Unreadable) > 0 {
		first, more := d.Unreadable[0], ""
		if n := len(d.Unreadable); n > 1 {
			more = ", one of " + strconv.Itoa(n) + " places"
		}
		found = append(found, d.warning(Grave, d.unreadableHint(first), "image %s cannot be read at %d (%s)%s: %s",
			first.Image, first.Offset, Size(first.Length), more, first.Cause))
	}
	if n := len(d.StrayFiles); n > 0 {
		found = append(found, d.warning(Undelivered, "put the newer meta.db back if there is one; delete them if all images are as they should be",
			"its copy at node %s has %d files that its metadata do not know: %s", d.Node, n, d.StrayFiles[0]))
	}
	return found
}

// quarantineHint returns the steps that restore a quarantined image.
func (d Line) quarantineHint() string {
	if d.Role == events.Slave {
		return "fix the cause, then: " + hints.Command("mirror", "resync", d.Directory)
	}
	return "fix the cause; demote it here (" + hints.Command("mirror", "demote", d.Directory) + "), promote it at the site of a replica, and rebuild this copy: " +
		hints.Command("mirror", "resync", d.Directory)
}

// unreadableHint returns the command that repairs an unreadable range.
func (d Line) unreadableHint(u api.Unreadable) string {
	if d.Role == events.Slave {
		return hints.Command("mirror", "verify", "--repair", d.Directory)
	}
	return hints.Command("image", "repair", d.Directory+"/"+u.Image)
}

// mergeFileLimit replaces a warning caused by too many open files with one about that limit, which is identical for
// every directory. It returns any other warning unchanged.
func mergeFileLimit(w Warning) Warning {
	_, limit, found := strings.Cut(w.Message, syscall.EMFILE.Error())
	if !found {
		return w
	}
	limit, _, _ = strings.Cut(limit, ";") // what follows is about one directory
	return Warning{Grave, Attention{
		"open files", syscall.EMFILE.Error() + limit + "; not every directory can be opened",
		"raise LimitNOFILE of the unit, or ulimit -n where the process is started, and start it again",
	}}
}

// Or separates alternative hints.
const Or = ", or "

// Attention is something that an operator should look at.
type Attention struct {
	What    string `json:"what"`
	Message string `json:"message"`
	Do      string `json:"do,omitempty"` // the remedy, if one is known
}

// Rank is the severity of a warning. The lowest value is the worst, and is shown first.
type Rank int

// The ranks.
const (
	Grave       Rank = iota // diverged histories, errors, no quorum
	Broken                  // not followed, not hosted
	Busy                    // resolves on its own, but the data is not safe meanwhile
	Moving                  // being moved
	Lagging                 // lag, missing replicas, and journals that fill
	Undelivered             // events that were not delivered
	Noted                   // nothing is at risk: it is shown, and no check counts it
)

// Warning is an [Attention] with its rank.
type Warning struct {
	Rank Rank
	Attention
}

// Critical reports whether data is unprotected or not served until an operator acts.
func (r Rank) Critical() bool { return r <= Broken }

// Merge removes duplicate warnings, which several directories may yield, and stably sorts the worst first.
func Sum(all []Warning) []Warning {
	seen := make(map[Warning]bool, len(all))
	once := slices.DeleteFunc(all, func(w Warning) bool {
		known := seen[w]
		seen[w] = true
		return known
	})
	slices.SortStableFunc(once, func(x, y Warning) int { return cmp.Compare(x.Rank, y.Rank) })
	return once
}
