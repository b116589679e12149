package events

// Releases 0.1.0 and 0.2.0 skip the facts that they do not know, so they would take a compacted stream for all that
// ever happened. A barrier makes them fail instead. It uses the two things that they do check:
//
//   - Every reader of a stream fails at a missing sequence. So a compacted stream has a gap after its first message.
//   - `serve` fails if POOLS has no identity that it can read. So a compacted POOLS has the identity under a kind that
//     they do not know. It has no gap, which would replace their report of that kind by one of a missing message.
//
// Their `gate`, the process that maintains the users of a NATS server, reads POOLS and DIRECTORIES but checks no
// identity. Only the gap in DIRECTORIES stops it. So POOLS may be purged only once DIRECTORIES has its gap.

// The kinds of a barrier's facts. Earlier releases quote an unknown kind in their error, up to 40 characters, so the
// kinds tell the operator what to do.
const (
	kindCompactedSite = "upgrade_tidemark_to_run_this_site"
	kindBarrier       = "upgrade_tidemark_to_read_this_stream"
)

// BarrierRaised is a fact of a [Barrier]. It has no effect on any state.
type BarrierRaised struct {
	Stream string `json:"stream"`
	// Gap is set in the fact that is purged to leave the gap.
	Gap bool `json:"gap,omitempty"`
}

// Barrier returns the facts to publish directly before a snapshot of a control stream. The facts make releases 0.1.0
// and 0.2.0 fail at the compacted stream. Those releases skip snapshots, and would otherwise take the remaining facts
// for the whole history.
//
// For POOLS, the barrier is the site's identity under a kind that those releases do not know. No other stream needs the
// identity parameter. For any other stream, the barrier is two facts, and the second is later purged to leave a gap in
// the sequence numbers, at which those releases fail.
//
// When the snapshot is safe, the caller purges the stream's [GapSubject], and then all messages before the first of
// these facts.
func Barrier(stream string, identity *SiteNumbered) []Fact {
	if stream != StreamPools {
		return []Fact{&BarrierRaised{Stream: stream}, &BarrierRaised{Stream: stream, Gap: true}}
	}
	compacted := *identity
	compacted.Compacted = true
	return []Fact{&compacted}
}

// GapSubject returns the subject of the one fact of a stream's [Barrier] that is to be purged. The purge leaves a gap
// in the stream's sequence numbers, which stops releases that cannot read a compacted stream. GapSubject returns "" for
// POOLS, whose barrier has no gap.
func GapSubject(stream string) string {
	if stream == StreamPools {
		return ""
	}
	return (&BarrierRaised{Stream: stream, Gap: true}).Subject()
}

func (*BarrierRaised) Kind() string { return kindBarrier }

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
