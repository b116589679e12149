package natsd

import (
	"regexp"
	"strings"
	"syscall"
)

// portOrID matches what differs between the log lines about one client's attempts to connect.
var portOrID = regexp.MustCompile(`:\d+( |->|: )`)

// frozenByShortage reports whether a line of the server's log means that a stream accepts no more messages for lack of
// space. Only the log reports that without polling. Other write errors, such as EIO, may have lost data in the page
// cache, and need the checks of a new start.
func frozenByShortage(line string) bool {
	has := func(errno syscall.Errno) bool { return strings.Contains(line, errno.Error()) }
	return strings.Contains(strings.ToLower(line), "critical write error") && (has(syscall.ENOSPC) || has(syscall.EDQUOT) || has(syscall.EFBIG))
}
