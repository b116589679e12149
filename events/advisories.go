package events

// EmbeddedCluster begins the name of each cluster of embedded NATS servers, which a client is told when it connects.
const EmbeddedCluster = "tidemark:"

// advisories begins the subjects on which NATS itself says what happens to streams.
const advisories = "$JS.EVENT.ADVISORY.STREAM."

// ElectedSubject is where NATS says that a replicated stream has a new leader.
func ElectedSubject(stream string) string { return advisories + "LEADER_ELECTED." + stream }

// DeletedSubject is where NATS says that a stream was deleted.
func DeletedSubject(stream string) string { return advisories + "DELETED." + stream }
