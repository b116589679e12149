package events

import "time"

// JournalConfigured records the settings of a directory's journal at this site. It contains all such settings, so only
// the newest one of a directory applies. It has an effect while the directory is primary here.
type JournalConfigured struct {
	Directory DirectoryID `json:"directory"`
	Pool      string      `json:"pool"`
	JournalSettings
	At Instant `json:"at"`
}

// JournalSettings are the settings of one directory's journal. Zero means the default that the owner's node was started
// with. A negative value turns a setting off, where that is possible.
type JournalSettings struct {
	// LimitBytes is the largest size of the journal.
	LimitBytes int64 `json:"limit_bytes,omitempty"`
	// LagBytes and LagAge are how far a replica may lag before the journal stops retaining entries for it. If they are
	// off, there is no limit.
	LagBytes int64         `json:"lag_bytes,omitempty"`
	LagAge   time.Duration `json:"lag_age,omitempty"` // nanoseconds
	// FlushBytes is the size at which a message is closed. FlushAge is how long a message may be delayed to collect
	// entries; it is published earlier once it has FlushEntries entries.
	FlushBytes   int64         `json:"flush_bytes,omitempty"`
	FlushEntries int64         `json:"flush_entries,omitempty"`
	FlushAge     time.Duration `json:"flush_age,omitempty"` // nanoseconds
	// WritethroughUntilFlush, if positive, delays no message until a client has flushed for the first time.
	WritethroughUntilFlush int `json:"writethrough_until_flush,omitempty"`
	// NeverDisconnect names the sites, by their UUIDs, whose replicas the journal waits for however far they lag.
	NeverDisconnect map[string]string `json:"never_disconnect,omitempty"`
	// Synchronous is set if a flush is answered only once its data is safe in a replica at another site.
	Synchronous WhenAway `json:"synchronous,omitempty"`
}

// JournalsConfiguredSubject matches the settings of all directories' journals.
const JournalsConfiguredSubject = "tidemark.directory.*.*.journal_configured"

// Kind and Subject implement [Fact].

func (*JournalConfigured) Kind() string { return "journal_configured" }

func (f *JournalConfigured) Subject() string { return directorySubject(f.Pool, f.Directory, f.Kind()) }
