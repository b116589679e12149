package statelog

// Frozen reports whether the log has lost its quorum, so that the folded state no longer follows what happens.
func (l *Log) Frozen() bool { return l.probe.quorumLost() }
