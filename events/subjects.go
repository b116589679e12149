package events

import (
	"fmt"
	"strings"
)

// Streams that every site has. Journal streams, one for each directory, are named by
// [JournalStream].
const (
	StreamPools         = "POOLS"
	StreamDirectories   = "DIRECTORIES"
	StreamInstances     = "INSTANCES"
	StreamNotifications = "NOTIFICATIONS"
	StreamPositions     = "POSITIONS"
	StreamLifecycle     = "LIFECYCLE"
	StreamDeliveries    = "DELIVERIES"
)

// Stream describes a JetStream stream, which the bus must create before it is used.
type Stream struct {
	Name     string
	Subjects []string
	// MaxBytes bounds the stream; a full stream refuses new messages (discard new).
	// Zero is no bound.
	MaxBytes int64
	// LastPerSubject keeps only the newest message of each subject.
	LastPerSubject bool
	// Rolling drops the oldest messages at MaxBytes instead of refusing new ones. It is for informational records, from
	// which no state is rebuilt.
	Rolling bool
}

const (
	controlBytesMax   = 256 << 20
	lifecycleBytesMax = 64 << 20
	deliveryBytesMax  = 64 << 20
)

// SiteStreams returns the streams that every site has.
func SiteStreams() []Stream {
	return []Stream{
		{Name: StreamPools, Subjects: []string{PoolsSubject}, MaxBytes: controlBytesMax},
		{Name: StreamDirectories, Subjects: []string{DirectoriesSubject}, MaxBytes: controlBytesMax},
		{Name: StreamInstances, Subjects: []string{InstancesSubject}, MaxBytes: controlBytesMax},
		{Name: StreamNotifications, Subjects: []string{NotifySubject, AckSubject}, MaxBytes: controlBytesMax},
		{Name: StreamPositions, Subjects: []string{PositionsSubject}, MaxBytes: controlBytesMax, LastPerSubject: true},
		{Name: StreamLifecycle, Subjects: []string{LifecyclesSubject}, MaxBytes: lifecycleBytesMax, Rolling: true},
		{
			Name: StreamDeliveries, Subjects: []string{DeliveriesSubject}, MaxBytes: deliveryBytesMax,
			LastPerSubject: true, Rolling: true,
		},
	}
}

// Token escapes a name as one readable token of a subject: bytes other than letters, digits, '-' and '_' become =XX.
func Token(name string) string {
	var b strings.Builder
	for i := range len(name) {
		c := name[i]
		switch {
		case c >= 'a' && c <= 'z', c >= 'A' && c <= 'Z', c >= '0' && c <= '9', c == '-', c == '_':
			b.WriteByte(c)
		default:
			fmt.Fprintf(&b, "=%02X", c)
		}
	}
	return b.String()
}

// DirectoryID identifies a directory at one site: 16 hexadecimal digits, random.
type DirectoryID string

const (
	journalPrefix = "JOURNAL_"
	localPrefix   = "LOCAL_"
)

// IsJournal reports whether a stream is a directory's journal, by its name.
func IsJournal(stream string) bool { return strings.HasPrefix(stream, journalPrefix) }

// JournalStream returns the name of a directory's journal stream. It contains the directory's name for operators, and
// the id to stay unique when a directory is removed and created again.
func JournalStream(name DirectoryName, id DirectoryID) string {
	return journalPrefix + directoryInStream(name, id)
}

// directoryInStream returns the part of a stream's name that identifies a directory: POOL_PATH_ID. PATH is the path
// that the directory had before any rename ([FirstPath]), so that a renamed directory keeps its streams.
func directoryInStream(name DirectoryName, id DirectoryID) string {
	path := strings.TrimPrefix(FirstPath(name.Path, id), "/")
	path = strings.ReplaceAll(path, "/", "_")
	return shorten(Token(name.Pool)) + "_" + shorten(Token(path)) + "_" + string(id)
}

// LocalStream returns the name of a directory's local journal, which holds the writes to images with [FeatureLocal]. No
// peer may read it.
func LocalStream(name DirectoryName, id DirectoryID) string {
	return localPrefix + directoryInStream(name, id)
}

// LocalSubject returns the subject of the tags and entries of a local journal. Its token "local" is not a valid
// directory id.
func LocalSubject(site string, id DirectoryID) string {
	return "tidemark.journal." + Token(site) + ".local." + string(id)
}

// TakesWrites reports whether clients' writes are acknowledged from a stream: a journal, or a local journal.
func TakesWrites(stream string) bool {
	return IsJournal(stream) || strings.HasPrefix(stream, localPrefix)
}

// IsKept reports whether a stream is a [KeptStream].
func IsKept(stream string) bool { return strings.HasPrefix(stream, keptPrefix) }

const keptPrefix = "KEPT_"

// KeptStream returns the name of the stream in which resets archive a directory's former journals.
func KeptStream(name DirectoryName, id DirectoryID) string {
	return keptPrefix + directoryInStream(name, id)
}

// KeptSubject returns the subject of the messages of one archived journal; "*" means any. Its token "kept" is not a
// valid directory id.
func KeptSubject(site string, id DirectoryID, kept string) string {
	return "tidemark.journal." + Token(site) + ".kept." + string(id) + "." + kept
}

// IsJournalStream reports whether a stream is the journal of a directory.
func IsJournalStream(name string) bool { return strings.HasPrefix(name, journalPrefix) }

// shorten truncates one part of a stream's name, so that two such parts, the prefix, the id and the separators fit into
// the server's limit of 255 bytes.
func shorten(s string) string {
	const bytesInStream = 112
	return s[:min(len(s), bytesInStream)]
}

// JournalSubject returns the subject prefix of a directory's journal. It carries the
// site's name, so that two sites whose servers are linked never store each other's
// entries by accident.
func JournalSubject(site string, id DirectoryID) string {
	return "tidemark.journal." + Token(site) + "." + string(id)
}

// EntriesSubject returns the subject on which batches of entries are published.
func EntriesSubject(site string, id DirectoryID) string {
	return JournalSubject(site, id) + ".entries"
}

// TagSubject returns the subject on which tags are claimed.
func TagSubject(site string, id DirectoryID) string { return JournalSubject(site, id) + ".tag" }

// ClaimsSubject returns the filter for a directory's [TagSubject] at any site.
func ClaimsSubject(id DirectoryID) string { return "tidemark.journal.*." + string(id) + ".tag" }

// HeadSubject returns the subject on which a directory's owner reports to its followers how far the journal is logged
// and safe. These messages are not stored.
func HeadSubject(id DirectoryID) string { return "tidemark.head." + string(id) }

// PositionSubject returns the subject of the commit position of a client of a directory's journal.
func PositionSubject(id DirectoryID, client string) string {
	return "tidemark.position." + string(id) + "." + Token(client)
}

// ClientsSubject returns the filter for the commit positions of all clients of a directory's journal.
func ClientsSubject(id DirectoryID) string { return "tidemark.position." + string(id) + ".*" }

// HeardSubject returns the subject on which a follower records the last head of its source ([HeadHeard]).
func HeardSubject(id DirectoryID, client string) string {
	return PositionSubject(id, client) + ".heard"
}

// FenceSubject returns the subject on which policy fences a directory's former owners. It has one token more than the
// subjects that peers publish to.
func FenceSubject(id DirectoryID) string { return "tidemark.position." + string(id) + ".holder.fence" }

// HeartbeatSubject returns the subject of an instance's heartbeats, which are not stored.
func HeartbeatSubject(node, service string) string {
	return "tidemark.heartbeat." + Token(node) + "." + Token(service)
}

// HeartbeatsSubject returns the filter for the heartbeats of all services of a node.
func HeartbeatsSubject(node string) string {
	return "tidemark.heartbeat." + Token(node) + ".*"
}

// Filters for the subjects of each stream, and for heads, which are not stored. NATS permissions are built from them.
const (
	PoolsSubject       = "tidemark.pool.>"
	DirectoriesSubject = "tidemark.directory.>"
	InstancesSubject   = "tidemark.instance.>"
	NotifySubject      = "tidemark.notify.>"
	AckSubject         = "tidemark.ack.>"
	PositionsSubject   = "tidemark.position.>"
	LifecyclesSubject  = "tidemark.lifecycle.>"
	DeliveriesSubject  = deliveryPrefix + ">"
	HeadsSubject       = "tidemark.head.*"
)

// JournalsSubject returns the filter for all journals of a site.
func JournalsSubject(site string) string { return "tidemark.journal." + Token(site) + ".>" }

// HeartbeatSubjects returns the filter for the heartbeats of a service on all nodes; "*" means all services.
func HeartbeatSubjects(service string) string { return "tidemark.heartbeat.*." + service }

// ControlSubjects returns the filter for the [ControlSubject] of a service on all nodes; "*" means all services.
func ControlSubjects(service string) string { return "tidemark.control.*." + service }

// RollCallSubject is the subject on which the notifier, or a starting process, requests an immediate heartbeat from all
// instances.
const RollCallSubject = "tidemark.rollcall"

// BandwidthSubject is the subject on which a site's replayers tell each other what they receive from a peer with a cap.
const BandwidthSubject = "tidemark.bandwidth"

// ControlSubject returns the subject on which the notifier delivers acquire and release requests to an instance.
func ControlSubject(node, service string) string {
	return "tidemark.control." + Token(node) + "." + Token(service)
}

// EmbeddedCluster is the prefix of the name of every cluster of embedded NATS servers. A client receives that name when
// it connects.
const EmbeddedCluster = "tidemark:"

// advisories is the prefix of the subjects on which NATS itself reports changes of streams.
const advisories = "$JS.EVENT.ADVISORY.STREAM."

// ElectedSubject returns the subject on which NATS reports that a replicated stream has a new leader.
func ElectedSubject(stream string) string { return advisories + "LEADER_ELECTED." + stream }

// DeletedSubject returns the subject on which NATS reports that a stream was deleted.
func DeletedSubject(stream string) string { return advisories + "DELETED." + stream }
