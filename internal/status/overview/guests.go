package overview

import (
	"fmt"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/condition"
)

// RunsTwice returns the message for a guest that runs at several hosts. It also returns one remedy for each host, which
// keeps the guest there and powers it off at the other hosts. Both results are empty if the guest does not run twice.
func RunsTwice(g api.GuestStatus) (message string, do hints.Advice) {
	if len(g.Twice) == 0 {
		return "", nil
	}
	var hosts []string
	for i, keep := range g.Twice {
		var steps []prose.Text
		for _, other := range slices.Concat(g.Twice[:i], g.Twice[i+1:]) {
			steps = append(steps, prose.Sprintf("`%s` at host %s", guestAt{domain: other.Domain}.virsh("destroy"), other.Host))
		}
		hosts = append(hosts, keep.Host)
		do = do.Or(prose.Sprintf("to keep the one at %s, run %s", keep.Host, prose.Join(steps, " and ")))
	}
	do[0].Purpose = "decide which has the work that you need: " + do[0].Purpose
	return fmt.Sprintf("its guest %s runs twice: at the hosts %s", g.Twice[0].Domain, strings.Join(hosts, " and ")), do
}

// LeftProtection returns the message for a guest whose libvirt domain no longer uses the guest's directory. For any
// other guest it returns "".
func LeftProtection(g api.GuestHolder) string {
	if g.Left == "" {
		return ""
	}
	return fmt.Sprintf("its guest %s was %s at host %s, and is no longer protected", g.Domain, g.Left, g.Host)
}

// HasGuest reports whether a hypervisor is known to have the directory's guest.
func (row Row) HasGuest() bool { return row.guest.Domain != "" }

// hypervisorWarnings reports a guest that runs twice, and the troubles that hypervisors have reported about the
// directory's guest. These warnings apply whether this site is the primary or a replica.
func (row Row) hypervisorWarnings() (found []Warning) {
	if message, do := RunsTwice(row.guest); message != "" {
		found = append(found, row.warning(condition.GuestRunsTwice, do, "%s", message))
	}
	for _, r := range row.guest.Reports {
		guest := guestAt{directory: row.Directory, domain: r.Domain, uuid: r.UUID, host: r.Host, stopped: r.Stopped}
		for _, t := range r.Troubles {
			kind := condition.Name(t.Condition)
			if message, do := guest.advice(kind); message != "" {
				trouble := prose.Plain(message)
				if t.Detail != "" {
					trouble += ": " + t.Detail
				}
				w := row.warning(kind, do, "its guest %s at host %s %s", r.Domain, r.Host, trouble)
				found = append(found, w.because(r.Host))
			}
		}
	}
	return found
}

// guestWarnings reports a guest that a fail-over would not fully restore: its libvirt domain no longer uses the
// directory, or it has disks outside the directory. It also reports a guest whose hypervisor has stopped reporting.
func (row Row) guestWarnings() (found []Warning) {
	g := row.guest
	start := hints.Here("guest", "start", row.Directory)
	// `guest start` must go to the site that the guest's host uses. A replica therefore advises running it at that host.
	if row.Role != events.Master {
		start.Host = g.Host
	}
	if g.Left != "" {
		do := hints.Do("at host "+g.Host+", retire it with `guest retire` if that was meant; otherwise put it back on these disks", start)
		w := row.warning(condition.GuestUnprotected, do, "%s", LeftProtection(g.GuestHolder))
		return []Warning{w.because(g.Host)}
	}

	if g.LeftOff {
		do := hints.Do("repeat the move, or start it at a hypervisor", start).Or("if it is no longer needed, run `guest retire`")
		found = append(found, row.warning(condition.GuestLeftOff, do, "its guest %s was stopped for a move, and no host has started it again", g.Domain))
	}
	if g.Unwatched {
		do := hints.Do("check that host and its libvirt, and there run `systemctl enable --now tidemark-guest-watch` and read that unit's log").
			Or("if the guest is off or the host is gone, run `guest start` at a hypervisor, or `guest retire --force`")
		w := row.warning(condition.GuestUnwatched, do, "host %s does not report on its guest, which may be off, paused or unprotected", g.Host)
		found = append(found, w.because(g.Host))
	}
	if g.Unprotected != "" {
		do := hints.Do("run `guest protect` for the guest again at its hypervisor, with --skip for a disk that needs no protection").
			Or("detach the disks")
		found = append(found, row.warning(condition.GuestDiskUnprotected, do,
			"a fail-over would lack these disks of its guest: %q", g.Unprotected))
	}
	return found
}
