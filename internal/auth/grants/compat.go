package grants

import "tidemark/events"

// This file supports peers of release 0.6.0.

// readingJournals adds to a peer's grant what a replica of release 0.6.0 needs for a resync: it reads its source's
// journal from JetStream. With these permissions a peer can have a reply stored in a stream, so it loses them for good
// once it is [events.PairingKeys].Confined.
func readingJournals(g Grant, directories []Directory) Grant {
	for _, d := range directories {
		g.Publish = append(g.Publish, restrictedRead(events.JournalStream(d.Name, d.ID))...)
	}
	g.Publish = sortedSet(g.Publish)
	return g
}
