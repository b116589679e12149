package events

// EmbeddedCluster is the prefix of the name of every cluster of embedded NATS servers. A client receives that name when
// it connects.
const EmbeddedCluster = "tidemark:"

// advisories is the prefix of the subjects on which NATS itself reports changes of streams.
const advisories = "$JS.EVENT.ADVISORY.STREAM."

// ElectedSubject returns the subject on which NATS reports that a replicated stream has a new leader.
func ElectedSubject(stream string) string { return advisories + "LEADER_ELECTED." + stream }

// DeletedSubject returns the subject on which NATS reports that a stream was deleted.
func DeletedSubject(stream string) string { return advisories + "DELETED." + stream }
