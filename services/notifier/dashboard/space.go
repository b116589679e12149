package dashboard

import (
	"cmp"
	"maps"
	"slices"
	"strconv"
	"time"

	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

const (
	// A journal has a meter from this share of its limit on.
	meterShownPercent = 25
	// A meter is coloured from these shares on. What needs attention is decided elsewhere.
	meterWarningPercent = 80
	meterAlarmPercent   = 95
)

// usage is the last measurement of the site's space.
type usage struct {
	at            time.Time // zero before the first
	directories   map[string]api.Space
	sum           api.Space
	inDirectories uint64   // the part of the sum that directories take
	missing       []string // the nodes that are not or not wholly in the sums
}

// ApplyUsage records a measurement of the disk space that the site uses. If the measurement has no bytes at all, as
// when no node has answered, an earlier measurement with bytes is kept instead.
func (s *State) ApplyUsage(measured overview.Usage, at time.Time) {
	u := usage{at: at, directories: make(map[string]api.Space, len(measured.Directories))}
	for _, n := range measured.Nodes {
		u.sum.Add(n.Space)
		if n.Error != "" {
			u.missing = append(u.missing, n.Node)
		}
	}
	for _, d := range measured.Directories {
		u.directories[d.Directory] = d.Space
		u.inDirectories += d.UsedBytes
		for _, c := range d.Copies {
			if c.Node == "" && c.Kind == api.CopyJournal { // at a NATS server of its own, so in no node's sum
				u.sum.Add(c.Space)
			}
		}
	}
	if u.sum.UsedBytes > 0 || s.usage.sum.UsedBytes == 0 {
		s.usage = u
	}
}

// measured formats a part of a measurement, which is zero if there is none yet.
func measured(bytes uint64) string {
	if bytes == 0 {
		return none
	}
	return size(bytes)
}

// freeSpace returns the key figure of the node that has the least free space.
func freeSpace(disks map[string]api.Disk) Figure {
	if len(disks) == 0 {
		return Figure{Name: "Free space", Value: none, More: "not reported"}
	}
	byFreeBytes := func(a, b string) int { return cmp.Compare(disks[a].FreeBytes, disks[b].FreeBytes) }
	node := slices.MinFunc(slices.Sorted(maps.Keys(disks)), byFreeBytes)
	c := diskCell(disks[node])
	if len(disks) > 1 {
		c.More += " at " + node
	}
	f := Figure{Name: "Free space", Value: c.Text, More: c.More}
	if c.Meter != nil {
		f.Level = c.Meter.Level
	}
	return f
}

// diskCell describes a node's disk, which is zero if the node has not reported it.
func diskCell(d api.Disk) Cell {
	if d.TotalBytes == 0 {
		return text(none)
	}
	used := d.TotalBytes - min(d.FreeBytes, d.TotalBytes)
	return Cell{Text: size(d.FreeBytes), More: cmp.Or(fullIn(d), "of "+size(d.TotalBytes)), Meter: fillMeter(used, d.TotalBytes)}
}

// fullIn says when a disk will be full, or returns "" if that is not within a year.
func fullIn(d api.Disk) string {
	const horizon = 365 * 24 * time.Hour
	if d.FullIn <= 0 || d.FullIn > horizon.Seconds() {
		return ""
	}
	return "full in " + quantity.Spaced(d.FullIn)
}

// fillMeter shows how full something is.
func fillMeter(used, limit uint64) *Meter {
	m := &Meter{percent(used, limit), Plain}
	switch {
	case m.Percent >= meterAlarmPercent:
		m.Level = Alarm
	case m.Percent >= meterWarningPercent:
		m.Level = Warning
	}
	return m
}

// SpacePanel shows what takes the space of a site or of a directory.
type SpacePanel struct {
	Used    string
	Shares  []Share
	Own     string // what belongs to no directory
	Missing string // the nodes that are not counted
	At      Timestamp
}

// Share is one use of space. X and Width place it in a bar that is 100 wide.
type Share struct{ Name, Size, X, Width string }

// sitePanel breaks the site's space down, and says by how much it exceeds the sum of the directories.
func (u usage) sitePanel(now time.Time) SpacePanel {
	p := u.panel(u.sum, now)
	if u.sum.UsedBytes > u.inDirectories {
		p.Own = size(u.sum.UsedBytes - u.inDirectories)
	}
	return p
}

// panel returns the page's breakdown of used disk space into images, snapshots, history and so on. The parameter of is
// the space to break down: that of the whole site or of one directory, from the measurement u.
func (u usage) panel(of api.Space, now time.Time) SpacePanel {
	p := SpacePanel{Used: size(of.UsedBytes), Missing: overview.Some(u.missing, namesShown), At: timestamp(u.at, now)}
	if of.UsedBytes == 0 {
		return p
	}
	bytes := []uint64{of.ImageBytes, of.SnapshotBytes, of.HistoryBytes, of.JournalBytes, of.TrashBytes, of.OtherBytes}
	x := 0.0
	for i, name := range []string{"images", "snapshots", "history", "journals", "trash", "other"} {
		width := 100 * float64(bytes[i]) / float64(of.UsedBytes)
		p.Shares = append(p.Shares, Share{
			Name:  name,
			Size:  size(bytes[i]),
			X:     strconv.FormatFloat(x, 'f', 2, 64),
			Width: strconv.FormatFloat(width, 'f', 2, 64),
		})
		x += width
	}
	return p
}
