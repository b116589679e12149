package api

import (
	"math"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// JournalSet changes the settings of a directory's journal. The policy service serves it.
const JournalSet = "tidemark.api.directory.journal" // JournalSetRequest -> JournalSettings

// Bounds of the settings.
const (
	// JournalBytesMin is the smallest limit. A journal cannot be trimmed to less: it retains whole blocks, and all after
	// the checkpoint.
	JournalBytesMin = 64 << 20
	journalBytesMax = 1 << 60
	FlushAgeMax     = time.Minute
)

// JournalSetRequest changes settings of one directory's journal. Nil leaves a setting unchanged, zero restores the
// node's default, and a negative value disables it; see [events.JournalSettings]. With nothing set, the request is a
// query.
type JournalSetRequest struct {
	events.DirectoryName
	LimitBytes             *int64         `json:"limit_bytes,omitempty"`
	LagBytes               *int64         `json:"lag_bytes,omitempty"`
	LagAge                 *time.Duration `json:"lag_age,omitempty"` // nanoseconds
	FlushBytes             *int64         `json:"flush_bytes,omitempty"`
	FlushEntries           *int64         `json:"flush_entries,omitempty"`
	FlushAge               *time.Duration `json:"flush_age,omitempty"` // nanoseconds
	WritethroughUntilFlush *int           `json:"writethrough_until_flush,omitempty"`
	// NeverDisconnect replaces the list of site names.
	NeverDisconnect *[]string `json:"never_disconnect,omitempty"`
	// Synchronous turns synchronous mirroring on or off. An empty WhenAway stays unchanged. Its default is to wait.
	Synchronous *bool           `json:"synchronous,omitempty"`
	WhenAway    events.WhenAway `json:"when_away,omitempty"`
}

// Check returns an error with the code [fault.Usage] for a setting out of its range.
func (r JournalSetRequest) Check() error {
	for _, c := range []struct {
		what     string
		value    *int64
		min, max int64
		none     bool
	}{
		{"the limit of a journal is from 64MiB, below which it could not be trimmed, to 1EiB", r.LimitBytes, JournalBytesMin, journalBytesMax, false},
		{"a replica may lag by 1 byte to 1EiB, or never be disconnected for that", r.LagBytes, 1, journalBytesMax, true},
		{"a replica may commit nothing for up to 365 days, or never be disconnected for that", (*int64)(r.LagAge), 1, int64(SettingMax), true},
		{"a message of the journal is closed at 1 byte to 512KiB", r.FlushBytes, 1, events.BatchBytesMax, false},
		{"a message of the journal is sent with 1 entry or more, or there is no such bound", r.FlushEntries, 1, math.MaxInt32, true},
		{"a message of the journal is held back for up to 1m", (*int64)(r.FlushAge), 1, int64(FlushAgeMax), true},
	} {
		if c.value == nil || *c.value == 0 || c.none && *c.value < 0 {
			continue
		}
		if *c.value < c.min || *c.value > c.max {
			return fault.New(fault.Usage, "%s", c.what)
		}
	}
	return r.checkSynchronous()
}

// JournalSettings are the settings made for one directory's journal at this site. An absent one has the node's default,
// and 0 means disabled, as in [Journal].
type JournalSettings struct {
	Directory       events.DirectoryID `json:"directory,omitempty"`
	Role            events.Role        `json:"role,omitempty"` // of the copy here; the settings apply while it is the master
	LimitBytes      *int64             `json:"limit_bytes,omitempty"`
	LagBytes        *int64             `json:"lag_bytes,omitempty"`
	LagSeconds      *float64           `json:"lag_age_seconds,omitempty"`
	FlushBytes      *int64             `json:"flush_bytes,omitempty"`
	FlushEntries    *int64             `json:"flush_entries,omitempty"`
	FlushSeconds    *float64           `json:"flush_age_seconds,omitempty"`
	Writethrough    *bool              `json:"writethrough_until_flush,omitempty"`
	NeverDisconnect []string           `json:"never_disconnect,omitempty"` // names of sites
	At              events.Instant     `json:"at"`                         // of the last change; 0: there was none
}

// JournalSettingsOf describes settings.
func JournalSettingsOf(f events.JournalConfigured) JournalSettings {
	s := JournalSettings{
		Directory: f.Directory, At: f.At,
		LimitBytes: setting(f.LimitBytes), LagBytes: setting(f.LagBytes), FlushBytes: setting(f.FlushBytes), FlushEntries: setting(f.FlushEntries),
		LagSeconds: seconds(f.LagAge), FlushSeconds: seconds(f.FlushAge),
	}
	if f.WritethroughUntilFlush != 0 {
		on := f.WritethroughUntilFlush > 0
		s.Writethrough = &on
	}
	for _, site := range f.NeverDisconnect {
		s.NeverDisconnect = append(s.NeverDisconnect, site)
	}
	slices.Sort(s.NeverDisconnect)
	return s
}

// setting returns a setting's value: nil if it is unset, and 0 if it is disabled.
func setting(v int64) *int64 {
	if v == 0 {
		return nil
	}
	v = max(v, 0)
	return &v
}

func seconds(d time.Duration) *float64 {
	v := setting(int64(d))
	if v == nil {
		return nil
	}
	s := time.Duration(*v).Seconds()
	return &s
}
