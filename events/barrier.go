package events

// BarrierRaised is a fact that releases 0.3.0 to 0.6.0 have stored before each snapshot of a stream other than POOLS. It
// has no effect on any state.
type BarrierRaised struct {
	Stream string `json:"stream"`
	// Gap is set in the fact that was purged afterwards, which has left a gap in the stream's sequences.
	Gap bool `json:"gap,omitempty"`
}

func (*BarrierRaised) Kind() string { return "upgrade_tidemark_to_read_this_stream" }

// Subject returns a subject that the stream f.Stream stores. The subject cannot clash with that of another fact,
// because [Token] never turns a name into "=barrier".
func (f *BarrierRaised) Subject() string {
	prefix := "tidemark.directory."
	switch f.Stream {
	case StreamInstances:
		prefix = "tidemark.instance."
	case StreamNotifications:
		prefix = "tidemark.notify."
	}
	if f.Gap {
		return prefix + "=barrier.gap"
	}
	return prefix + "=barrier.first"
}
