package schedule

import (
	"slices"
	"time"

	"tidemark/events"
)

// Expired returns the items of a series, such as snapshots or backups, that the retention counts in keep do not retain.
// If all counts are zero, nothing expires. The series must be in the order in which its items were made, and so is the
// result. timeOf returns an item's time, and zone defines the hours, days, weeks (from Monday) and months.
//
// Each count is applied by itself, and an item stays if any count retains it. A daily count of 7, for example, retains
// the newest item of each of the last 7 days that have an item. Periods without an item do not count, so nothing
// expires merely because time passes or the schedule pauses. "Newest" means made last, whatever the clock said, so the
// last item always stays. A period counts only once, even if the clock was set back into it.
func Expired[T any](series []T, timeOf func(T) time.Time, keep events.KeepCounts, zone *time.Location) (expired []T) {
	if keep == (events.KeepCounts{}) {
		return nil
	}
	left := [...]uint32{keep.Last, keep.Hourly, keep.Daily, keep.Weekly, keep.Monthly}
	counted := map[[2]int64]bool{} // by count and period
	for i, item := range slices.Backward(series) {
		t := timeOf(item).In(zone)
		year, month, day := t.Date()
		weekYear, week := t.ISOWeek()
		hour := t.Unix() - int64(t.Minute()*60+t.Second())
		// The item's period for each count, in the order of left. For the count "last", each item is a period of its own.
		periods := [len(left)]int64{
			int64(i),
			hour,
			int64(year*1e4 + int(month)*100 + day),
			int64(weekYear*100 + week),
			int64(year*100 + int(month)),
		}
		kept := false
		for n := range left {
			key := [2]int64{int64(n), periods[n]}
			if left[n] > 0 && !counted[key] {
				left[n]--
				counted[key] = true
				kept = true
			}
		}
		if !kept {
			expired = append(expired, item)
		}
	}
	slices.Reverse(expired)
	return expired
}
