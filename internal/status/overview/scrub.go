package overview

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/condition"
)

// ScrubText sums up the result of a scrub.
func ScrubText(r *api.ScrubResult) string {
	text := fmt.Sprintf("%s checked, %s repaired, %d damaged",
		quantity.Size(r.CheckedBytes), quantity.Count(r.RepairedBlocks, "block", "blocks"), r.DamagedBlocks)
	if r.DifferingBlocks > 0 {
		text += fmt.Sprintf(", %d differing", r.DifferingBlocks)
	}
	if missed := r.NotScrubbed(); len(missed) > 0 {
		text += "; not scrubbed: " + strings.Join(missed, ", ")
	}
	return text
}

// ProvenText formats the percentage of the stored bytes that are proven: they have a checksum that needs no further
// confirmation by the other copies.
func ProvenText(s *api.ScrubStatus) string { return shareText(s, s.UnprovenBytes) }

// ChecksumsText formats the share of the stored bytes that have a checksum, which may be provisional.
func ChecksumsText(s *api.ScrubStatus) string {
	return shareText(s, s.UnprovenBytes-s.ProvisionalBytes)
}

// shareText formats the percentage of the stored bytes that remains when except bytes are subtracted. It rounds down,
// and returns "100%" only if except is zero.
func shareText(s *api.ScrubStatus, except uint64) string {
	if except == 0 {
		return "100%"
	}
	all := s.ProvenBytes + s.UnprovenBytes
	percent := int(100 * float64(all-except) / float64(all))
	return strconv.Itoa(min(percent, 99)) + "%"
}

// PeerDifferenceText describes a difference between this site's copy and a peer's.
func PeerDifferenceText(d api.Difference) string {
	return fmt.Sprintf("its copies here and at %s differ in %s, and no checksum tells which is right: %s",
		d.Peer, quantity.Count(d.Blocks, "block", "blocks"), d.Where)
}

// DifferenceText describes how a host's copy is known to differ from another, or returns "".
func DifferenceText(s *api.Status) string {
	switch {
	case s.Scrub != nil && len(s.Scrub.Differences) > 0:
		return PeerDifferenceText(s.Scrub.Differences[0])
	case s.Mismatches > 0:
		return mismatchText(s.Role, s.Mismatches)
	}
	return siteDifferenceText(s.Scrub)
}

// mismatchText describes what `mirror verify` has left.
func mismatchText(role events.Role, mismatches uint64) string {
	if role == events.Master {
		return fmt.Sprintf("its copy here differed from its source before it was promoted (differences: %d)", mismatches)
	}
	return fmt.Sprintf("its copy here differs from its source (differences: %d)", mismatches)
}

// siteDifferenceText describes the blocks that the last scrub has left differing, or returns "". s may be nil.
func siteDifferenceText(s *api.ScrubStatus) string {
	if s == nil || s.Last == nil || s.Last.DifferingBlocks == 0 {
		return ""
	}
	var where []string
	for _, c := range s.Last.Copies {
		where = append(where, c.Differing...)
	}
	slices.Sort(where)
	return fmt.Sprintf("its copies differ in %s, and no majority tells which is right: %s",
		quantity.Count(s.Last.DifferingBlocks, "block", "blocks"), Some(slices.Compact(where), 1))
}

// differenceChoice returns the ways to settle a difference with a peer. Each site changes only its own copies, so the
// site that is wrong has to trust the other.
func (row Row) differenceChoice(d api.Difference) hints.Advice {
	advice := hints.Do("check disks and memory, and read those ranges at both; write them again or remove what shows them; then",
		hints.Here("scrub", row.Directory))
	path := strings.TrimPrefix(row.Directory, row.Pool())
	there := Map{Peers: row.peers}.placeOf(d.Peer, row.Pool())
	takeOurs := there.Step("scrub", cmp.Or(there.Pool, row.Pool())+path, "--trust", row.site)
	if slices.ContainsFunc(row.peers, func(p PoolPeer) bool { return p.SameSite && p.Pool == row.Pool() && p.RemotePool == d.Peer }) {
		takeOurs = hints.Here("scrub", d.Peer+path, "--trust", row.Pool())
	}
	return append(advice,
		hints.Remedy{
			Purpose: prose.Sprintf("if %s is right", d.Peer), Steps: hints.Line{hints.Here("scrub", row.Directory, "--trust", d.Peer)},
			GivesUp: "those blocks here",
		},
		hints.Remedy{Purpose: "if the copy here is right", Steps: hints.Line{takeOurs}, GivesUp: "those blocks at " + d.Peer})
}

// mismatchHint returns the advice for the mismatches that `mirror verify` has left.
func (row Row) mismatchHint() hints.Advice {
	switch {
	case row.Scrub != nil && len(row.Scrub.Differences) > 0: // a repair would take the source's side unseen
		return row.differenceChoice(row.Scrub.Differences[0])
	case row.Role == events.Master:
		return hints.Do("check disks and memory; when its peers follow it, or are removed, compare it again", hints.Here("scrub", row.Directory))
	}
	return row.verifyHint("check disks and memory, then")
}

// scrubWarnings reports an overdue scrub, and blocks in which the directory's copies are known to differ.
func (row Row) scrubWarnings() (found []Warning) {
	if row.Scrub == nil {
		return nil
	}
	last := row.Scrub.Last
	scrub := hints.Here("scrub", row.Directory)
	switch text := siteDifferenceText(row.Scrub); {
	case len(row.Scrub.Differences) > 0:
		d := row.Scrub.Differences[0]
		found = append(found, row.warning(condition.CopiesDiffer, row.differenceChoice(d), "%s", PeerDifferenceText(d)))
	case text != "":
		advice := hints.Do("check disks and memory; write those ranges again or remove what shows them; then", scrub).
			Or("read them over NBD at each copy's node, and add --trust NODE for the one that is right")
		found = append(found, row.warning(condition.CopiesDiffer, advice, "%s", text))
	}
	if row.Scrub.Overdue {
		since := "it has never been scrubbed"
		if last != nil {
			since = "the last one ended at " + last.Ended.Time().Format(time.RFC3339)
		}
		do := hints.Do("start one", scrub)
		if slices.ContainsFunc(row.Jobs, func(j api.Job) bool { return j.Type == events.JobScrub }) {
			do = hints.Do("see why the one that has begun does not end", hints.Here("job", "info", row.Directory))
		}
		found = append(found, row.warning(condition.ScrubOverdue, do, "its scrub is overdue: %s", since))
	}
	return found
}
