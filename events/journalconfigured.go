package events

import "time"

// JournalConfigured says how the journal of a directory is to be kept at this site: all such settings,
// so that the newest one of a directory is in force. It counts while the directory is primary here.
type JournalConfigured struct {
	Directory DirectoryID `json:"directory"`
	Pool      string      `json:"pool"`
	JournalSettings
	At Instant `json:"at"`
}

// JournalSettings are settings of one directory's journal. Zero: as the node that owns the directory
// was started with. Negative: none, where there can be none.
type JournalSettings struct {
	// LimitBytes is how much the journal may hold.
	LimitBytes int64 `json:"limit_bytes,omitempty"`
	// LagBytes and LagAge are how far a replica may fall behind before the journal stops waiting for it;
	// none: it waits.
	LagBytes int64         `json:"lag_bytes,omitempty"`
	LagAge   time.Duration `json:"lag_age,omitempty"` // nanoseconds
	// FlushBytes closes a message. One that is held back for FlushAge goes out with FlushEntries entries.
	FlushBytes   int64         `json:"flush_bytes,omitempty"`
	FlushEntries int64         `json:"flush_entries,omitempty"`
	FlushAge     time.Duration `json:"flush_age,omitempty"` // nanoseconds
	// WritethroughUntilFlush holds nothing back before a client has flushed for the first time; none: it does.
	WritethroughUntilFlush int `json:"writethrough_until_flush,omitempty"`
	// NeverDisconnect names the sites, by their UUIDs, whose replicas the journal waits for however far
	// they are behind.
	NeverDisconnect map[string]string `json:"never_disconnect,omitempty"`
	// Synchronous is set if a flush is answered only when a replica at another site has it safe.
	Synchronous WhenAway `json:"synchronous,omitempty"`
}

// JournalsConfiguredSubject matches the settings of all directories' journals.
const JournalsConfiguredSubject = "tidemark.directory.*.*.journal_configured"

// Kind and Subject implement [Fact].

func (*JournalConfigured) Kind() string { return "journal_configured" }

func (f *JournalConfigured) Subject() string { return directorySubject(f.Pool, f.Directory, f.Kind()) }
