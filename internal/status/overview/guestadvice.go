package overview

import (
	"path"

	"tidemark/internal/status/condition"
	"tidemark/internal/status/hints"
)

// guestAt names a guest at one hypervisor.
type guestAt struct {
	directory, domain, uuid, host string
	stopped                       bool
}

// virsh returns a command for the guest's domain, to be run at its host.
func (g guestAt) virsh(command string) string { return hints.Words("virsh", command, g.domain) }

// advice words a trouble that a hypervisor has reported. The message follows "its guest DOMAIN at host HOST", and the
// trouble's detail follows the message. A hypervisor's key must not choose what an operator pastes, so all commands are
// made here. The message is empty for any other condition.
func (g guestAt) advice(kind condition.Name) (message, do string) {
	there := "at host " + g.host + ": "
	cancelStart := Or + "to leave it off, " + there + hints.Words("rm", "/run/libvirt/tidemark/"+path.Base(g.domain)+".start")
	bootAfresh := "shut it down, then start it and check its file systems, " + there + g.virsh("shutdown")
	uuid := path.Base(g.uuid)
	clearErrors := hints.Words("rm", "/run/libvirt/tidemark/"+uuid+".errors")
	if g.stopped {
		clearErrors = hints.Words("rm", "-f", "/run/libvirt/tidemark/"+uuid+".errors", "/var/lib/libvirt/tidemark/"+uuid+"-errors")
		bootAfresh = "start it and check its file systems, " + there + g.virsh("start")
	}
	text := map[condition.Name][2]string{
		condition.GuestPaused: {
			"is paused until its disks answer",
			"bring back its gateway or its site, or make room; it then resumes by itself",
		},
		condition.GuestNotResumed: {
			"is paused, and will not be resumed",
			"power it off and start it, which is refused if another host has it now or it needs `guest start` for a new generation ID, " +
				there + g.virsh("destroy") + " && " + g.virsh("start"),
		},
		condition.GuestPausesAgain: {
			"pauses again as soon as it is resumed",
			"to boot it with errors reported, set error_policy='report' in that disk's <driver>, " + there +
				g.virsh("edit") + " && " + g.virsh("destroy") + " && " + g.virsh("start"),
		},
		condition.GuestUnclaimed: {
			"would not be resumed after a pause",
			"check that it uses a gateway in the PID namespace of its qemu; shut it down and then start it, " + there + g.virsh("shutdown"),
		},
		condition.GuestIOErrors: {
			"has got I/O errors",
			bootAfresh + Or + "if you have checked them, " + there + clearErrors,
		},

		condition.GuestAwaitsSite: {
			"has not started yet",
			"bring back its gateway and its site, and it starts by itself" + cancelStart,
		},
		condition.GuestNotStarted: { // a whole command would be directed to this site, which may have only a replica
			"has failed to start, and stays off",
			"start it, or learn what is in the way, " + there + "`" + hints.Words("guest", "start", g.directory) + "`" + cancelStart,
		},
		condition.GuestReloadUnfinished: { // likewise
			"is off, because its reload has not finished",
			"restore it, or learn what is in the way, " + there + "`" + hints.Words("guest", "reload", "--", g.domain) + "`",
		},
		condition.GuestAwaitsPeers: { // status would offer a whole command for pasting, and this one needs thought
			"starts once the other sites have answered",
			"repair the link" + Or + "if it runs nowhere else, " + there + "`" + hints.Words("guest", "start", g.directory) + "`" + cancelStart,
		},
	}[kind]
	return text[0], text[1]
}
