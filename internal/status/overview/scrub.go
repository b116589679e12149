package overview

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"tidemark/events"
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

// scrubWarnings reports an overdue scrub, and blocks in which the last scrub has found the directory's copies to
// differ.
func (row Row) scrubWarnings() (found []Warning) {
	if row.Scrub == nil {
		return nil
	}
	last := row.Scrub.Last
	scrub := hints.Here("scrub", row.Directory)
	if last != nil && last.DifferingBlocks > 0 {
		var where []string
		for _, c := range last.Copies {
			where = append(where, c.Differing...)
		}
		slices.Sort(where)
		advice := hints.Do("check disks and memory; write those ranges again or remove what shows them; then", scrub).
			Or("read them over NBD at each copy's node, and add --trust NODE for the one that is right")
		found = append(found, row.warning(condition.CopiesDiffer, advice,
			"its copies differ in %s, and no majority tells which is right: %s",
			quantity.Count(last.DifferingBlocks, "block", "blocks"), Some(slices.Compact(where), 1)))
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
