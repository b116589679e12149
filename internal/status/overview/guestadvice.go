package overview

import (
	"path"

	"tidemark/internal/proto/hints"
	"tidemark/internal/status/condition"
)

// guestAt names a guest at one hypervisor.
type guestAt struct {
	directory, domain, uuid, host string
	stopped                       bool
}

// run returns a step at the guest's host. An empty program is tidemark.
func (g guestAt) run(program string, words ...string) hints.Step {
	return hints.Step{Host: g.host, Program: program, Words: words}
}

// virsh returns a command for the guest's domain.
func (g guestAt) virsh(command string) hints.Step { return g.run("virsh", command, g.domain) }

// advice returns the message and the remedies for a kind of trouble that a hypervisor has reported about its guest. The
// caller puts the message between "its guest DOMAIN at host HOST" and the trouble's detail. The commands are built here
// and never taken from the report, so that a holder of a hypervisor's key cannot choose what an operator pastes. The
// message is empty for a condition that hypervisors do not report.
func (g guestAt) advice(kind condition.Name) (message string, do hints.Advice) {
	const leaveOff = "only if it is to stay off"
	cancelStart := g.run("rm", "/run/libvirt/tidemark/"+path.Base(g.domain)+".start")
	start := g.run("", "guest", "start", g.directory)
	switch kind {
	case condition.GuestPaused:
		return "is paused until its disks answer", hints.Do("bring back its gateway or its site, or make room; it then resumes by itself")
	case condition.GuestNotResumed:
		return "is paused, and will not be resumed",
			hints.Do("power it off and start it, which is refused if another host has it now or it needs `guest start` for a new generation ID",
				g.virsh("destroy"), g.virsh("start"))
	case condition.GuestPausesAgain:
		return "pauses again as soon as it is resumed",
			hints.Do("to boot it with errors reported, set error_policy='report' in that disk's <driver>",
				g.virsh("edit"), g.virsh("destroy"), g.virsh("start"))
	case condition.GuestUnclaimed:
		return "would not be resumed after a pause",
			hints.Do("if its qemu or gateway runs in a container, give both one PID namespace; "+
				"at a quiet moment, shut it down, and then start it again", g.virsh("shutdown"))
	case condition.GuestIOErrors:
		return "has got I/O errors", g.errorsAdvice()
	case condition.GuestAwaitsSite:
		return "has not started yet", hints.Do("bring back its gateway and its site, and it starts by itself").Or(leaveOff, cancelStart)
	case condition.GuestNotStarted:
		return "has failed to start, and stays off", hints.Do("start it, or learn what is in the way", start).Or(leaveOff, cancelStart)
	case condition.GuestReloadUnfinished:
		return "is off, because its reload has not finished",
			hints.Do("restore it, or learn what is in the way", g.run("", "guest", "reload", "--", g.domain))
	case condition.GuestLeftOff:
		return "is off, because a move or a rollback has not finished", hints.Do("start it, or learn what is in the way", start).
			Or(leaveOff, g.run("rm", "/var/lib/libvirt/tidemark/"+path.Base(g.uuid)+"-restart"))
	case condition.GuestMoveUnfinished:
		return "is paused, because its migration was interrupted", hints.Do("repeat the live move when both hosts answer").
			Or("only if the other host does not run it, and has not since", g.virsh("resume")).
			Or("only if the other host runs it, run `guest sync` there, and end this copy", g.virsh("destroy"))
	case condition.GuestApart:
		return "runs, but its disks are still at the other site", hints.Do("repeat the live move, which brings the disks too")
	case condition.GuestAwaitsPeers:
		return "starts once the other sites have answered",
			hints.Do("repair the link").Or("if it runs nowhere else", start).Or(leaveOff, cancelStart)
	default:
		return "", nil
	}
}

// errorsAdvice returns the remedies for a guest that has got I/O errors: start it again and check its file systems, or,
// if they have been checked, delete the hypervisor's record of the errors.
func (g guestAt) errorsAdvice() hints.Advice {
	const ifChecked = "if you have checked them"
	uuid := path.Base(g.uuid)
	record := "/run/libvirt/tidemark/" + uuid + ".errors"
	if g.stopped {
		return hints.Do("start it and check its file systems", g.virsh("start")).
			Or(ifChecked, g.run("rm", "-f", record, "/var/lib/libvirt/tidemark/"+uuid+"-errors"))
	}
	return hints.Do("shut it down, then start it and check its file systems", g.virsh("shutdown")).Or(ifChecked, g.run("rm", record))
}
