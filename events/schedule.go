package events

// Limits of schedules.
const (
	// SchedulesMax is the most schedules that a directory or a tree can have.
	SchedulesMax = 32
	// ScheduleNameMax bounds a schedule's name, in bytes. The names of its snapshots begin with it.
	ScheduleNameMax = 128
)

// KeepCounts says which of a series of snapshots stay: the Last ones, and the newest of so many hours, days, weeks and
// months. The zero value keeps all.
type KeepCounts struct {
	Last    uint32 `json:"keep_last,omitempty"`
	Hourly  uint32 `json:"keep_hourly,omitempty"`
	Daily   uint32 `json:"keep_daily,omitempty"`
	Weekly  uint32 `json:"keep_weekly,omitempty"`
	Monthly uint32 `json:"keep_monthly,omitempty"`
}

// ScheduleSettings say when a schedule takes snapshots, and which it keeps. One of EverySeconds and Cron is set.
//
// In an entry they are an array of their own. A later release may append settings, which readers skip.
type ScheduleSettings struct {
	EverySeconds uint32 `json:"every_seconds,omitempty"`
	Cron         string `json:"cron,omitempty"`
	TimeZone     string `json:"time_zone,omitempty"` // of Cron and of the periods that are kept; empty: UTC
	KeepCounts
	// Freeze runs the freeze and thaw hooks of the hosts that have the images open, around each snapshot.
	Freeze bool           `json:"freeze,omitempty"`
	Backup BackupSettings `json:"backup,omitzero"`
}

// BackupSettings say where a schedule backs up its snapshots, and which of those backups it keeps. The zero value makes
// no backups.
type BackupSettings struct {
	Repo      string `json:"repo"`
	Bandwidth uint64 `json:"bandwidth,omitempty"` // bytes read per second; 0: no limit
	KeepCounts
	// VerifySeconds is how often the schedule verifies its backups; 0: never.
	VerifySeconds uint32 `json:"verify_every_seconds,omitempty"`
	// ContinuousSeconds is how often the schedule also ships the changed blocks; 0: never. Each of those moments can be
	// restored for ContinuousKeepSeconds.
	ContinuousSeconds     uint32 `json:"continuous_seconds,omitempty"`
	ContinuousKeepSeconds uint32 `json:"continuous_keep_seconds,omitempty"`
}

// SameTimes reports whether two schedules are due at the same times.
func (s ScheduleSettings) SameTimes(other ScheduleSettings) bool {
	return s.EverySeconds == other.EverySeconds && s.Cron == other.Cron && s.TimeZone == other.TimeZone
}

// ScheduleSet records a schedule of the directory. It replaces one of the same name.
type ScheduleSet struct {
	Name     string
	Settings ScheduleSettings
	// Since is the time after which the schedule is first due.
	Since Instant
	// Tree is set if the schedule repeats that of a tree, as POOL/DIR/..., and Site is then the UUID of the tree's site.
	Tree string
	Site string
}

// ScheduleRemoved records that a schedule has ended. Its snapshots stay.
type ScheduleRemoved struct {
	Name string
}

// ScheduleRan records a snapshot of the directory that a schedule has taken. One entry takes the snapshot and marks the
// time as done, so no failure can separate the two. It carries the versions of its [ScheduleRan.Snapshots].
type ScheduleRan struct {
	Schedule string
	// Due is the time that the run is for or, if Manual is set, that of the command. A manual run marks no time as done.
	Due    Instant
	Manual bool
	// Name, First and Images are as in [SnapshotsCreated].
	Name   string
	First  SnapshotID
	Images []ImageID
}

// Snapshots returns what the run does to the images.
func (e ScheduleRan) Snapshots() SnapshotsCreated {
	return SnapshotsCreated{Name: e.Name, Group: true, First: e.First, Images: e.Images}
}

// EffectOf returns an event's effect on images and snapshots. For the run of a schedule ([ScheduleRan]), that is the
// creation of the run's snapshots ([SnapshotsCreated]). Any other event is returned unchanged. So code that tracks
// images and snapshots need not know of schedules.
func EffectOf(e Event) Event {
	if ran, ok := e.(ScheduleRan); ok {
		return ran.Snapshots()
	}
	return e
}

func (ScheduleSet) kind() eventKind     { return kindScheduleSet }
func (ScheduleRemoved) kind() eventKind { return kindScheduleRemoved }
func (ScheduleRan) kind() eventKind     { return kindScheduleRan }

// scheduleSettingsFields is how many fields of [ScheduleSettings] every entry has. Later ones follow as far as they are set.
const scheduleSettingsFields = 16

// append encodes the fields of the event, and appends them to b. The schedule's settings form an array of their own, to
// which later releases can add settings.
func (e ScheduleSet) append(b []byte) []byte {
	s := e.Settings
	// Optional settings that are zero are omitted from the end.
	optional := []uint64{uint64(s.Backup.VerifySeconds), uint64(s.Backup.ContinuousSeconds), uint64(s.Backup.ContinuousKeepSeconds)}
	for len(optional) > 0 && optional[len(optional)-1] == 0 {
		optional = optional[:len(optional)-1]
	}

	b = appendString(b, e.Name)

	b = appendArray(b, scheduleSettingsFields+len(optional))
	b = appendUint(b, uint64(s.EverySeconds))
	b = appendString(b, s.Cron)
	b = appendString(b, s.TimeZone)
	b = appendKeepCounts(b, s.KeepCounts)
	b = appendBool(b, s.Freeze)
	b = appendString(b, s.Backup.Repo)
	b = appendUint(b, s.Backup.Bandwidth)
	b = appendKeepCounts(b, s.Backup.KeepCounts)
	b = appendUints(b, optional...)

	b = appendUint(b, uint64(e.Since))
	b = appendString(b, e.Tree)
	return appendString(b, e.Site)
}

func appendKeepCounts(b []byte, k KeepCounts) []byte {
	return appendUints(b, uint64(k.Last), uint64(k.Hourly), uint64(k.Daily), uint64(k.Weekly), uint64(k.Monthly))
}

func (e ScheduleRemoved) append(b []byte) []byte { return appendString(b, e.Name) }

func (e ScheduleRan) append(b []byte) []byte {
	b = appendString(b, e.Schedule)
	b = appendUint(b, uint64(e.Due))
	b = appendBool(b, e.Manual)
	b = appendString(b, e.Name)
	b = appendUint(b, uint64(e.First))
	return appendList(b, e.Images)
}

// scheduleEvent reads an event about a schedule. It returns nil for another kind.
func (r *reader) scheduleEvent(k eventKind) Event {
	switch k {
	case kindScheduleSet:
		return ScheduleSet{
			Name: r.string(), Settings: r.scheduleSettings(), Since: Instant(r.uint()), Tree: r.string(), Site: r.string(),
		}
	case kindScheduleRemoved:
		return ScheduleRemoved{r.string()}
	case kindScheduleRan:
		return ScheduleRan{
			Schedule: r.string(), Due: Instant(r.uint()), Manual: r.bool(),
			Name: r.string(), First: r.snapshot(), Images: list(r, r.image),
		}
	default:
		return nil
	}
}

// scheduleSettings reads the array of a schedule's settings. The first scheduleSettingsFields settings are mandatory.
// Three optional settings of backups may follow, and stay zero if the array ends before them.
func (r *reader) scheduleSettings() ScheduleSettings {
	fields := r.array()
	if r.err == nil && fields < scheduleSettingsFields {
		r.fail("a schedule has too few settings")
	}
	s := ScheduleSettings{
		EverySeconds: r.uint32("an interval"),
		Cron:         r.string(),
		TimeZone:     r.string(),
		KeepCounts:   r.keepCounts(),
		Freeze:       r.bool(),
		Backup:       BackupSettings{Repo: r.string(), Bandwidth: r.uint(), KeepCounts: r.keepCounts()},
	}
	for _, optional := range []*uint32{&s.Backup.VerifySeconds, &s.Backup.ContinuousSeconds, &s.Backup.ContinuousKeepSeconds} {
		if fields > scheduleSettingsFields {
			*optional = r.uint32("an interval")
			fields--
		}
	}
	for range fields - scheduleSettingsFields { // those of a later release
		r.skip()
	}
	return s
}

func (r *reader) keepCounts() KeepCounts {
	count := func() uint32 { return r.uint32("a count to keep") }
	return KeepCounts{Last: count(), Hourly: count(), Daily: count(), Weekly: count(), Monthly: count()}
}

// TreeScheduleSet records a schedule for every directory at and below a path that is primary at this site, including
// later ones. It replaces one of the same path and name. The owner of each directory repeats it as a [ScheduleSet].
// If it makes backups, it also backs up the replicas there.
type TreeScheduleSet struct {
	Pool     string           `json:"pool"`
	Path     string           `json:"path"` // "/" is the whole pool
	Name     string           `json:"name"`
	Settings ScheduleSettings `json:"settings"`
	At       Instant          `json:"at"`
	// OfDirectory is set for a schedule of the directory at Path alone, which only backs up. It is in no journal.
	OfDirectory bool `json:"of_directory,omitempty"`
}

// TreeScheduleRemoved records that a tree's schedule has ended.
type TreeScheduleRemoved struct {
	Pool string  `json:"pool"`
	Path string  `json:"path"`
	Name string  `json:"name"`
	At   Instant `json:"at"`
	// OfDirectory is as in [TreeScheduleSet].
	OfDirectory bool `json:"of_directory,omitempty"`
}

// Kind and Subject implement [Fact].

func (*TreeScheduleSet) Kind() string     { return "tree_schedule_set" }
func (*TreeScheduleRemoved) Kind() string { return "tree_schedule_removed" }

func (f *TreeScheduleSet) Subject() string     { return directorySubject(f.Pool, "tree", f.Kind()) }
func (f *TreeScheduleRemoved) Subject() string { return directorySubject(f.Pool, "tree", f.Kind()) }

// Lifecycle events about a directory's schedules, published by its primary. With is the schedule.
const (
	ScheduleWasSet     Lifecycle = "schedule_set" // Detail has its settings
	ScheduleWasRemoved Lifecycle = "schedule_removed"
	// ScheduleFailed means that a schedule could not take or remove a snapshot. It is tried again. Detail is the reason.
	ScheduleFailed Lifecycle = "schedule_failed"
)
