package events

import "time"

// MirrorDefaults are the settings of [DirectoryConfigured] that a new directory starts with. Nil fields are not set.
type MirrorDefaults struct {
	Delay       *time.Duration `json:"delay,omitempty"`      // nanoseconds
	TargetRPO   *time.Duration `json:"target_rpo,omitempty"` // nanoseconds
	SyncRate    *uint64        `json:"sync_rate,omitempty"`
	AutoResync  *bool          `json:"auto_resync,omitempty"`
	KeepRemoved *time.Duration `json:"keep_removed,omitempty"` // nanoseconds
	Retain      *time.Duration `json:"retain,omitempty"`       // nanoseconds
}

// TreeDefaults are the defaults for the directories at and below a path.
type TreeDefaults struct {
	Path     string         `json:"path"`
	Defaults MirrorDefaults `json:"defaults"`
}

// MirrorDefaultsSet records all defaults of a pool at this site. The newest one applies, until the pool is removed.
type MirrorDefaultsSet struct {
	Pool string `json:"pool"`
	// Trees are sorted by path, so a tree precedes those within it, whose settings override its own.
	Trees []TreeDefaults `json:"trees"`
	At    Instant        `json:"at"`
}

// Kind and Subject implement [Fact].

func (*MirrorDefaultsSet) Kind() string { return "mirror_defaults_set" }

func (f *MirrorDefaultsSet) Subject() string { return poolSubject(f.Pool, f.Kind()) }
