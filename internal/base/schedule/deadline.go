package schedule

import "time"

// Deadline returns when something that a schedule renews is too old, if it dates from a time: at the second of the
// calendar's times after that, but not before least has passed.
func (c Calendar) Deadline(from time.Time, least time.Duration) time.Time {
	return from.Add(max(c.Next(c.Next(from)).Sub(from), least))
}
