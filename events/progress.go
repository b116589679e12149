package events

import "time"

// ClientState is the state of a client of a journal. In this sense a client is a copy that reads the journal.
type ClientState string

// The states of a client of a journal.
const (
	ClientConnected    ClientState = "connected"
	ClientSyncing      ClientState = "syncing"
	ClientDisconnected ClientState = "disconnected"
	ClientRemoved      ClientState = "removed" // no longer a client, unless it registers again
)

// PositionCommitted records the durable position of a client of a journal. It is published only after the checkpoint
// that it names. The stream retains the newest one of each client, and the journal is trimmed below the lowest of them.
type PositionCommitted struct {
	Directory DirectoryID `json:"directory"`
	Client    string      `json:"client"`         // SITE.NODE
	Site      string      `json:"site,omitempty"` // UUID of the client's site
	Role      Role        `json:"role"`
	State     ClientState `json:"state"`
	Mark      Mark        `json:"mark"`
	// Registered is set if the owner has admitted the client at this position. Only such a fact reconnects a disconnected
	// client.
	Registered bool    `json:"registered,omitempty"`
	At         Instant `json:"at"`
	// Incarnation and Epoch are those of the assignment under which the client hosts the directory. They are empty unless
	// the client's own site publishes the fact.
	Incarnation string `json:"incarnation,omitempty"`
	Epoch       uint64 `json:"epoch,omitempty"`
	// Idle is how long the client has lagged without committing anything, as measured by the owner. The owner publishes it
	// periodically on the client's behalf. It is zero in the client's own reports.
	Idle time.Duration `json:"idle,omitempty"` // nanoseconds
	// Reads is the revision that the client can read. An owner of release 0.6.0 logs no entry of a later one.
	Reads Revision `json:"reads,omitempty"`
	// Copying is set if the client was admitted for a first sync or a resync, and has committed nothing since. It stays set
	// while the client reports for the new copy of a resync.
	Copying bool `json:"copying,omitempty"`
	// LagAllowed is the lag that the client's own settings allow: its delay and its target RPO.
	LagAllowed time.Duration `json:"lag_allowed,omitempty"` // nanoseconds
	// Starts are the history starts of the client and all its followers.
	Starts HistoryStarts `json:"history_starts,omitempty"`
	// Quarantined is set if an image of the client lacks entries before Mark.
	Quarantined bool `json:"quarantined,omitempty"`
}

// PositionsFenced records that the site accepts no more commit positions for a seat of a directory from assignments up
// to Epoch. A host publishes its position on condition that the seat's newest fence is still the one that it has seen.
// The stream retains the newest fence of each seat, whose epoch only increases.
type PositionsFenced struct {
	Directory DirectoryID `json:"directory"`
	Epoch     uint64      `json:"epoch"`
	At        Instant     `json:"at"`
	// Node is the node of a standby's seat. It is empty for the owner's seat, whose fence covers every node that had it.
	Node string `json:"node,omitempty"`
}

// Seat returns the seat that is fenced.
func (f *PositionsFenced) Seat() SeatID { return SeatID{f.Directory, f.Node} }

// HeadAdvanced reports the head of a directory's journal: how far it is logged and safe. The host publishes it when it
// changes. It is not stored.
type HeadAdvanced struct {
	Directory DirectoryID `json:"directory"`
	Logged    Mark        `json:"logged"`
	Safe      Mark        `json:"safe"`
	// Disconnected names the clients that the journal no longer waits for. The entries that they need may have been
	// trimmed, so each must sync again.
	Disconnected []string `json:"disconnected,omitempty"`
	// Pressed asks the followers to checkpoint and report their positions at once, so that the journal can be trimmed, and
	// so that the owner can distinguish them from unreachable followers. It need not mean that space is short. The owner
	// sets it if a quarter of the journal's size limit has been written since the last such head, and the journal still
	// holds that much. While the journal is at least half full, the owner also sets it if a second has passed since the
	// last such head. It is never set for a journal without a size limit.
	Pressed bool `json:"pressed,omitempty"`
	// Confirm is set if flushes wait until a follower at another site has reported how far its own journal is safe.
	Confirm bool `json:"confirm,omitempty"`
	// Confirmed is set if the only follower at another site has confirmed every answered flush, and all further ones wait
	// for it. It is how far that follower has confirmed.
	Confirmed Position `json:"confirmed,omitempty"`
	// Origin is the primary's head. A replica forwards it, whether it follows the primary directly or through other sites.
	// It is nil at a primary, and if the history has no primary.
	Origin *Origin `json:"origin,omitempty"`
	At     Instant `json:"at"`
	// Reads is the revision that the sender can read. A follower of release 0.6.0 needs it once it is promoted.
	Reads Revision `json:"reads,omitempty"`
	// Successor is set while the sender knows of one.
	Successor *Successor `json:"successor,omitempty"`
}

// Successor is a site that was promoted by force over the primary of a journal. That journal lacks its writes.
type Successor struct {
	Site string  `json:"site"`
	At   Instant `json:"at"` // of the promotion, by that site's clock
	// Replaced is set if the former primary takes no more writes.
	Replaced bool `json:"replaced,omitempty"`
	// Recreated is set if that site has since removed the directory, and has a new one of its name. At is then zero.
	Recreated bool `json:"recreated,omitempty"`
}

// Origin is the logged mark of a primary at the last contact with it.
type Origin struct {
	Logged Mark          `json:"logged"`
	At     Instant       `json:"at"`  // by the primary's clock; zero: there was no contact yet
	Age    time.Duration `json:"age"` // nanoseconds since that contact
	// Margin is by how much Age may be too short, because of the links and relays before the sender.
	Margin time.Duration `json:"margin,omitempty"` // nanoseconds
	// Site is the primary's name, or empty while it is unknown to the sender.
	Site string `json:"site,omitempty"`
	// Through has the UUIDs of the sites that have forwarded this, so that no site mistakes its own report for news of the
	// primary.
	Through []string `json:"through,omitempty"`
}

// HeadHeard records the last head that a follower received from its source. It is stored, and so survives the source
// and the follower's process: a forced promotion uses it to report how much it loses.
type HeadHeard struct {
	Directory DirectoryID `json:"directory"`        // at this site
	Client    string      `json:"client"`           // SITE.NODE of the follower
	Source    string      `json:"source,omitempty"` // name of the source's site
	// Primary is the name of the site that owned the directory at the time, if that was not the source. Release 0.1.0
	// has stored none.
	Primary string  `json:"primary,omitempty"`
	Head    Mark    `json:"head"`
	At      Instant `json:"at"`
	// Earliest is set if a loss may start before At: it is the primary's time of that contact, At without the delay of
	// links and relays, or the time of a [Successor]. Releases up to 0.4.0 have stored none.
	Earliest Instant `json:"earliest,omitempty"`
	// Reads is the revision that the source can read. A node of release 0.6.0 needs it once it is promoted.
	Reads Revision `json:"reads,omitempty"`
	// DivergedAt is set during a resync whose old copy has left the source's history, to the time of the last common entry.
	DivergedAt Instant `json:"diverged_at,omitempty"`
}

func (*PositionCommitted) Kind() string { return "position_committed" }
func (*PositionsFenced) Kind() string   { return "positions_fenced" }
func (*HeadAdvanced) Kind() string      { return "head_advanced" }
func (*HeadHeard) Kind() string         { return "head_heard" }

func (f *PositionCommitted) Subject() string { return PositionSubject(f.Directory, f.Client) }
func (f *PositionsFenced) Subject() string   { return f.Seat().FenceSubject() }
func (f *HeadAdvanced) Subject() string      { return HeadSubject(f.Directory) }
func (f *HeadHeard) Subject() string         { return HeardSubject(f.Directory, f.Client) }
