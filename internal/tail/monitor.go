package tail

// Monitor is a tail as seen by one who watches for a disk that hangs. It never waits for that disk.
type Monitor struct{ Tail *Tail }

// Busy reports whether something waits for the disk, to be made safe or applied. A run that the log ends in does not.
func (m Monitor) Busy() bool {
	next, _ := m.Tail.applicable()
	marks := m.Tail.Marks()
	return len(next) > 0 || marks.Safe.Position < marks.Logged.Position
}

// Abandon answers all who wait for the tail, and all who come later, with an error.
func (m Monitor) Abandon(err error) { m.Tail.fail(err) }
