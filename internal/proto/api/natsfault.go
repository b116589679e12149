package api

// NATSFault is a way in which a site's NATS has ceased to provide the durability that a process demanded at its start.
type NATSFault struct {
	Kind NATSFaultKind `json:"kind"`
	// Of is a stream's name, a server's URL without secrets, or the names of a link's servers. It is empty for a server
	// that is not known.
	Of    string `json:"of,omitempty"`
	Cause string `json:"cause"`
}

// NATSFaultKind is the kind of a [NATSFault].
type NATSFaultKind string

// The kinds of faults.
const (
	ServerSilent    NATSFaultKind = "silent"    // its monitoring does not answer, or it is cut off from its cluster
	ServerUnsynced  NATSFaultKind = "unsynced"  // it acknowledges messages that it has not synced
	ServerUnchecked NATSFaultKind = "unchecked" // --nats-monitor does not name it
	LinkBroken      NATSFaultKind = "link"      // two servers that run have no route to each other
	StreamUnsafe    NATSFaultKind = "stream"    // a stream's settings let it lose messages
)
