package events

// Releases 0.1.0 and 0.2.0 skip the facts that they do not know, so they would take a compacted stream for all that
// ever happened. A barrier makes them fail instead. It uses the two things that they do check:
//
//   - Every reader of a stream fails at a missing sequence. So a compacted stream has a gap after its first message.
//   - `serve` fails if POOLS has no identity that it can read. So a compacted POOLS has the identity under a kind that
//     they do not know. It has no gap, which would replace their report of that kind by one of a missing message.
//
// Their gate reads POOLS and DIRECTORIES, and no identity. So POOLS may be purged only once DIRECTORIES has its gap.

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

// Barrier returns the facts to publish directly before a snapshot of a stream. When the snapshot is safe, the stream's
// [GapSubject] is purged, and then all messages before the first of these facts. Only POOLS needs the site's identity.
func Barrier(stream string, identity *SiteNumbered) []Fact {
	if stream != StreamPools {
		return []Fact{&BarrierRaised{Stream: stream}, &BarrierRaised{Stream: stream, Gap: true}}
	}
	compacted := *identity
	compacted.Compacted = true
	return []Fact{&compacted}
}

// GapSubject returns the subject whose purge leaves the gap in a stream's [Barrier], or "" if that has no gap.
func GapSubject(stream string) string {
	if stream == StreamPools {
		return ""
	}
	return (&BarrierRaised{Stream: stream, Gap: true}).Subject()
}

func (*BarrierRaised) Kind() string { return kindBarrier }

// Subject has a token that no [Token] of a name can be.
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
