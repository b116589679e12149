package volume

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/quantity"
	"tidemark/internal/base/schedule"
	"tidemark/internal/proto/volumeimage"
)

// The file systems.
const (
	Ext4 = "ext4"
	XFS  = "xfs"
)

const (
	// SizeDefault is the size of a volume that has neither a size nor a source.
	SizeDefault = 1 << 30
	sizeMax     = 1 << 50
	blockBytes  = 4096
	// xfsBytesMin is the smallest device that mkfs.xfs accepts.
	xfsBytesMin = 300 << 20
	// ext4BytesMin is the smallest device that mkfs.ext4 accepts, and journaledBytesMin the smallest that it gives a journal.
	ext4BytesMin      = 224 << 10
	journaledBytesMin = 8 << 20
	// mountOptionsBytesMax leaves space in an image's metadata for the rest of a [record].
	mountOptionsBytesMax = 512
	// scheduleName is the name of the schedule that [Options] describe.
	scheduleName = volumeimage.Schedule
)

// ErrSize is the cause of the usage error for a size that a volume cannot have.
var ErrSize = errors.New("size out of range")

// Options describe a new volume. Only Pool is required.
type Options struct {
	Pool string
	// Group puts the volume into a directory with others, with which it shares journal, schedule and fail-over.
	Group string
	Size  uint64 // bytes, rounded up to 4 KiB; 0: that of the source, or [SizeDefault]
	From  string // the [ID] or the [SnapshotID] of what the volume begins as
	// Shared lets several hosts write to the volume. It cannot be mounted then.
	Shared       bool
	FileSystem   string // empty: the source's, or else chosen by the first mount
	MountOptions []string

	// These are settings of the directory. A zero value leaves one as it is.
	Masters  int
	History  time.Duration
	Schedule events.ScheduleSettings
}

// ParseOptions parses the options of `docker volume create`, or the parameters of a storage class.
func ParseOptions(given map[string]string) (Options, error) {
	var o Options
	setters := o.setters()
	for _, key := range slices.Sorted(maps.Keys(given)) {
		set, known := setters[strings.ToLower(strings.TrimSpace(key))]
		if !known {
			names := slices.Sorted(maps.Keys(setters))
			return o, fault.New(fault.Usage, "there is no option %.100q: there are %s", key, strings.Join(names, ", "))
		}
		value := strings.TrimSpace(given[key])
		if value == "" || len(value) > mountOptionsBytesMax {
			return o, fault.New(fault.Usage, "option %s: its value has 1 to %d bytes, not %d", key, mountOptionsBytesMax, len(value))
		}
		if err := set(value); err != nil {
			return o, fault.New(fault.Usage, "option %s: %w", key, err)
		}
	}
	return o, o.check()
}

// setters returns, by the name of each option, the function that parses it into o.
func (o *Options) setters() map[string]func(string) error {
	all := map[string]func(string) error{
		"pool":          into(&o.Pool, parseText),
		"group":         into(&o.Group, parseText),
		"size":          into(&o.Size, quantity.ParseSize),
		"from":          into(&o.From, parseText),
		"shared":        into(&o.Shared, parseBool),
		"fs":            into(&o.FileSystem, func(v string) (string, error) { return strings.ToLower(v), nil }),
		"mount-options": into(&o.MountOptions, parseList),
		"masters":       into(&o.Masters, parseCount[int]),
		"history":       into(&o.History, quantity.ParseDuration),
		"schedule":      o.setTimes,
		"time-zone":     into(&o.Schedule.TimeZone, parseText),
		"freeze":        into(&o.Schedule.Freeze, parseBool),
		"backup":        into(&o.Schedule.Backup.Repo, parseText),
	}
	addKeepCounts(all, "keep-", &o.Schedule.KeepCounts)
	addKeepCounts(all, "backup-keep-", &o.Schedule.Backup.KeepCounts)
	return all
}

func addKeepCounts(setters map[string]func(string) error, prefix string, k *events.KeepCounts) {
	counts := map[string]*uint32{"last": &k.Last, "hourly": &k.Hourly, "daily": &k.Daily, "weekly": &k.Weekly, "monthly": &k.Monthly}
	for name, count := range counts {
		setters[prefix+name] = into(count, parseCount[uint32])
	}
}

// into returns a setter that parses a text into a field.
func into[T any](field *T, parse func(string) (T, error)) func(string) error {
	return func(text string) (err error) {
		*field, err = parse(text)
		return err
	}
}

func parseText(text string) (string, error) { return text, nil }

// parseList splits a text at its commas, each of which a space may follow.
func parseList(text string) ([]string, error) {
	return strings.Split(strings.ReplaceAll(text, ", ", ","), ","), nil
}

func parseBool(text string) (bool, error) {
	b, err := strconv.ParseBool(text)
	if err != nil {
		return false, fmt.Errorf("%q is neither true nor false", text)
	}
	return b, nil
}

func parseCount[T int | uint32](text string) (T, error) {
	n, err := strconv.ParseUint(text, 10, 16)
	if err != nil || n == 0 {
		return 0, fmt.Errorf("%q is not a number from 1 to %d", text, math.MaxUint16)
	}
	return T(n), nil
}

// setTimes parses an interval, or a cron line.
func (o *Options) setTimes(text string) error {
	every, err := quantity.ParseDuration(text)
	switch {
	case err != nil && strings.ContainsAny(text, "@ \t"):
		o.Schedule.Cron = text
	case err != nil:
		return fmt.Errorf("%q is neither an interval like 1h nor a cron line like \"30 2 * * *\"", text)
	case every <= 0 || every%time.Second != 0 || every/time.Second > math.MaxUint32:
		return fmt.Errorf("%q is not a whole, positive number of seconds", text)
	default:
		o.Schedule.EverySeconds = uint32(every / time.Second)
	}
	return nil
}

// check refuses options that are invalid in themselves, without asking the site.
func (o *Options) check() error {
	switch {
	case o.History < 0:
		return fault.New(fault.Usage, "the history cannot be negative")
	case o.Shared && o.FileSystem != "":
		return fault.New(fault.Usage, "a shared volume has no file system: %s must not be mounted twice", o.FileSystem)
	case o.Schedule == events.ScheduleSettings{}:
	case o.Schedule.EverySeconds == 0 && o.Schedule.Cron == "":
		return fault.New(fault.Usage, "the options of a schedule need the option schedule, such as schedule=1h")
	default:
		if err := schedule.Check(scheduleName, o.Schedule); err != nil {
			return err
		}
	}
	return checkMount(o.FileSystem, o.MountOptions)
}

func checkMount(fileSystem string, options []string) error {
	if !slices.Contains([]string{"", Ext4, XFS}, fileSystem) {
		return fault.New(fault.Usage, "file system %.100q: there are %s and %s", fileSystem, Ext4, XFS)
	}
	if all := strings.Join(options, ","); len(all) > mountOptionsBytesMax || strings.ContainsFunc(all, unicode.IsControl) {
		return fault.New(fault.Usage, "mount options have at most %d bytes, and no control characters", mountOptionsBytesMax)
	}
	for _, option := range options {
		if slices.Contains([]string{"bind", "rbind", "move", "remount"}, option) {
			return fault.New(fault.Usage, "no device can be mounted with the option %s", option)
		}
	}
	return nil
}

// CheckMountable returns an error if a volume that is created with these options could not be formatted and mounted,
// because it would be too small for its file system or has invalid mount options.
func (o *Options) CheckMountable() error {
	size, err := roundSize(cmp.Or(o.Size, SizeDefault))
	if err != nil {
		return err
	}
	if err := checkFits(cmp.Or(o.FileSystem, Ext4), size); err != nil {
		return err
	}
	return checkMount(o.FileSystem, o.MountOptions)
}

// SizeMin returns the smallest size at which a file system gets a journal of its own, which it needs to survive a crash
// of the machine that has mounted it.
func SizeMin(fileSystem string) uint64 {
	if fileSystem == XFS {
		return xfsBytesMin
	}
	return journaledBytesMin
}

// checkFits refuses a size that is too small for a file system to be made at all.
func checkFits(fileSystem string, size uint64) error {
	tooSmallForXFS := fileSystem == XFS && size < xfsBytesMin
	tooSmallForExt4 := fileSystem == Ext4 && size < ext4BytesMin
	if tooSmallForXFS || tooSmallForExt4 {
		return fault.New(fault.Usage, "%w: %s needs at least %d MiB", ErrSize, fileSystem, SizeMin(fileSystem)>>20)
	}
	return nil
}

// roundSize rounds a size up to whole blocks.
func roundSize(bytes uint64) (uint64, error) {
	if bytes > sizeMax {
		return 0, fault.New(fault.Usage, "%w: a volume has at most 1 PiB, not %d bytes", ErrSize, bytes)
	}
	return (bytes + blockBytes - 1) / blockBytes * blockBytes, nil
}
