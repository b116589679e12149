package schedule

import "time"

// Deadline returns when something that a schedule renews, such as a backup, becomes overdue if it dates from the time
// from. The deadline is the second time after from at which the schedule is due, so the next run has a whole interval
// to succeed. But the deadline is never earlier than from plus the duration least.
func (c Calendar) Deadline(from time.Time, least time.Duration) time.Time {
	second := c.Next(c.Next(from))
	return from.Add(max(second.Sub(from), least))
}
