package schedule

import "time"

// Deadline returns when something that a schedule renews, and that dates from the time from, is too old. That is at the
// second of the calendar's times after from, but not before least has passed.
func (c Calendar) Deadline(from time.Time, least time.Duration) time.Time {
	second := c.Next(c.Next(from))
	return from.Add(max(second.Sub(from), least))
}
