package overview

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/condition"
)

const (
	// fillingHorizon is how soon a disk must be full for a warning.
	fillingHorizon = 24 * time.Hour
	// fillingWindow is how long its growth must have been observed, so that a short burst of writes raises none.
	fillingWindow = 15 * time.Minute
	// fillingReach bounds the warning's forecast to a multiple of the time that it is based on.
	fillingReach = 24
	// fillingFreeDivisor gives the part of a disk that must no longer be free. A first sync can be steady for hours, and
	// says nothing about the time after it.
	fillingFreeDivisor = 5
)

// DiskFilling reports whether a disk needs attention: either it is nearly full, or it has little space left and will be
// full soon at its present growth. "Soon" is at most a day, and is shorter if the growth has been observed only
// briefly.
func DiskFilling(d api.Disk) bool {
	hasForecast := d.FullIn > 0 && d.Observed >= fillingWindow.Seconds()
	horizon := min(fillingHorizon.Seconds(), fillingReach*d.Observed)
	soon := hasForecast && d.FullIn <= horizon
	return diskspace.NearlyFull(d.FreeBytes, d.ReserveBytes) || (soon && hasLittleLeft(d))
}

func hasLittleLeft(d api.Disk) bool { return d.FreeBytes < d.TotalBytes/fillingFreeDivisor }

// mayStillFill reports whether a disk with little free space may lack a warning only because its growth has not been
// observed for long enough. That is so if its process has only just begun to sample it, or if the forecast is that it
// fills within a day.
func mayStillFill(d api.Disk) bool {
	justStarted := d.Sampled < fillingHorizon.Seconds()/fillingReach
	grows := d.FullIn > 0 && d.FullIn <= fillingHorizon.Seconds()
	return hasLittleLeft(d) && (justStarted || grows)
}

// fullerDisk returns the more critical of two disks that services of one node report. If exactly one disk is filling,
// it returns that disk, and otherwise the disk with less free space. The first argument may be zero, which means no
// disk.
func fullerDisk(a, b api.Disk) api.Disk {
	aFills, bFills := DiskFilling(a), DiskFilling(b)
	switch {
	case aFills && !bFills:
		return a
	case bFills && !aFills:
		return b
	case a.TotalBytes > 0 && a.FreeBytes <= b.FreeBytes:
		return a
	}
	return b
}

// addDisk records the disk of a host's report.
func (r *Reports) addDisk(report api.Report) {
	if report.Disk == nil {
		return
	}
	if r.Disks == nil {
		r.Disks = map[string]api.Disk{}
	}
	r.Disks[report.Node] = fullerDisk(r.Disks[report.Node], *report.Disk)
}

// diskWarnings reports the nodes whose disk is filling, unless a directory there already reports that it is full.
func (r Reports) diskWarnings() (found []Warning) {
	full := map[string]bool{}
	for _, s := range r.Statuses {
		full[s.Node] = full[s.Node] || s.FullDisk != ""
	}
	for _, node := range slices.Sorted(maps.Keys(r.Disks)) {
		d := r.Disks[node]
		if full[node] || !DiskFilling(d) {
			continue
		}
		nearlyFull := diskspace.NearlyFull(d.FreeBytes, d.ReserveBytes)
		state := "is nearly full"
		if !nearlyFull {
			state = "will be full in " + FullInText(d)
		}
		message := fmt.Sprintf("its disk %s: %s of %s are free, and writes stop at %s",
			state, quantity.Size(d.FreeBytes), quantity.Size(d.TotalBytes), quantity.Size(d.ReserveBytes))
		do := hints.Do("enlarge it, or see what can be removed", hints.Here("df"))
		found = append(found, Warn(condition.DiskFilling, Named(node), message, do).because(nearlyFull))
	}
	return found
}

// FullInText formats when a disk will refuse writes, no more exactly than that is known. It is empty without a forecast.
func FullInText(d api.Disk) string {
	const minute, hour, day = 60, 60 * 60, 24 * 60 * 60
	rate := " at " + quantity.Size(uint64(d.Growth)) + "/s"
	switch {
	case d.FreeBytes < d.ReserveBytes:
		return "now"
	case d.FullIn == 0:
		return ""
	case d.FullIn < 2*minute:
		return fmt.Sprintf("%.0f s", d.FullIn) + rate
	case d.FullIn < 2*hour:
		return fmt.Sprintf("%.0f minutes", d.FullIn/minute) + rate
	case d.FullIn < 2*day:
		return fmt.Sprintf("%.0f hours", d.FullIn/hour) + rate
	}
	return fmt.Sprintf("%.0f days", d.FullIn/day) + rate
}
